"""`neurofed predict`: apply a trained model to files."""
