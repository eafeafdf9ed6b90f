"""The preset `fused`: the motion stream of `fine_tuned`, together with the frozen streams of `pretrained`."""
