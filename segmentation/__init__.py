"""Masks from SAM 2.1: weights, prompts, distillation, the quality report, and the segmenter of a policy."""
