"""OA-BTG on the maps of a frozen, pretrained backbone: the preset `pretrained`."""
