"""The preset `fine-tuned`: a motion stream whose pretrained stages train on the chip."""
