"""An old import path, which scripts outside the repository use from a clone's root."""

from support.esrgan_source import write_tiny_esrgan

__all__ = ["write_tiny_esrgan"]
