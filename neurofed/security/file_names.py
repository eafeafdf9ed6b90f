"""The names of the files and folders that hold credentials."""

CA_FILE, CERT_FILE, KEY_FILE, REVOKED_FILE = "ca.crt", "tls.crt", "tls.key", "revoked.txt"
"""Names of the files in a folder of credentials."""
ISSUER_CERT_FILE, ISSUER_KEY_FILE, HOLDERS_FILE = "issuer.crt", "issuer.key", "holders.crt"
"""In an aggregator's folder: the issuer that renews workers, and the certificates of other servers and of users."""
RENEWED_FOLDER = ".certificates"
"""In a worker's state folder: renewed certificates, if the given files cannot be replaced."""
