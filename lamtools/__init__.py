"""What the commands at the top are made of. No method needs it."""
