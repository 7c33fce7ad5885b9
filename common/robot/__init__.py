"""What only our additions need: action columns, inferred actions, codes of the pose, and a frame's source."""
