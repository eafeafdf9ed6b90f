"""The model family of the preset `perceptual`: the small Real-ESRGAN with signed integer spikes."""
