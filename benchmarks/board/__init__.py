"""A board that runs unattended: certificates, the prediction port, cameras and alerts."""
