"""Controls that learn a policy from the same labels, without latent actions."""
