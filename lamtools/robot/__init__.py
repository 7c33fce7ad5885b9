"""What only our additions need: action columns, inferred actions, pose codes, a frame's source, alignment, pauses."""
