"""The video tower of X-CLIP (Ni et al., ECCV 2022), which has learned the actions of Kinetics-400.

It is a hybrid: the chip computes the linear layers from signed spike counts, and the host everything between them.
"""
