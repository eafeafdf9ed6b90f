"""TCLSTA on fixed features: the maps of a frozen backbone, and histograms of optical flow."""
