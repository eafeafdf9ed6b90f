"""The presets `fused` and `kinetics`: the motion stream of `fine_tuned`, together with frozen streams."""
