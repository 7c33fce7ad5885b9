"""Our scripts for robots with few labels, and their modules. Nothing else in the product imports them."""
