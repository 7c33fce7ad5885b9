"""What the three side scripts share: inferred actions, codes of the pose, alignment and pauses."""
