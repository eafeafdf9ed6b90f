"""Simulates thousands of clients on one machine or a Ray cluster, with the code of a real federation."""

from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

import_siblings(*SIBLING_PACKAGES)
