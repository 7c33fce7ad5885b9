"""Masks from SAM 2.1: weights, prompts, distillation and the quality report."""
