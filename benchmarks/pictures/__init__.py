"""Super-resolution and interpolation on photos that nothing was trained or tuned on."""
