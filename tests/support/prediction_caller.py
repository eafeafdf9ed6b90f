"""Asks workers for predictions over TLS, once a second each. It runs inside a container, so it imports nothing of ours.

python - SECONDS IMAGE_AS_HEX HOST:PORT...    prints one JSON row for each worker
"""

from __future__ import annotations

import contextlib
import json
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection

from cryptography import x509

_TIMEOUT_S = 30


def call_for(seconds: float, image: bytes, address: str) -> dict[str, int]:
    """Count predictions, failures and the worker's certificates. An expired certificate is a failure."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # a worker's certificate names no host
    tls.load_cert_chain("/tls/viewer/tls.crt", "/tls/viewer/tls.key")
    asked, answered, serials, end_s = 0, 0, set(), time.monotonic() + seconds
    while not asked or time.monotonic() < end_s:
        asked += 1
        connection = HTTPSConnection(address, timeout=_TIMEOUT_S, context=tls)
        with contextlib.closing(connection), contextlib.suppress(OSError, HTTPException):
            connection.request("POST", "/predict", image)
            certificate = x509.load_der_x509_certificate(connection.sock.getpeercert(binary_form=True) or b"")
            serials.add(certificate.serial_number)
            is_valid, response = datetime.now(UTC) < certificate.not_valid_after_utc, connection.getresponse()
            answered += is_valid and response.status == HTTPStatus.OK and b"classes" in response.read()
        time.sleep(1)
    return {"predictions": asked, "failed": asked - answered, "certificates": len(serials)}


if __name__ == "__main__":
    with ThreadPoolExecutor(len(sys.argv)) as threads:
        rows = threads.map(lambda one: call_for(float(sys.argv[1]), bytes.fromhex(sys.argv[2]), one), sys.argv[3:])
        sys.stdout.write(json.dumps(list(rows)))
