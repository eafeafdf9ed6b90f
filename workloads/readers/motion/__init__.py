"""Finds what moves before a camera, and when. It needs OpenCV, but not torch."""
