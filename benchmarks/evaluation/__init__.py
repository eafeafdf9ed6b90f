"""Whether scores and confidences mean what they say."""
