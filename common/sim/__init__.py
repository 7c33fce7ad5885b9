"""The simulators: environments, distractors, rendering and expert policies.

Importing this package registers a Gymnasium id for each task, such as masklam/cheetah-run-v0.
"""

import gymnasium

from common.tasks import NAMED_TASKS

for task in NAMED_TASKS.values():
    gymnasium.register(
        f"masklam/{task.name}-v0",
        entry_point="common.sim.pixel_env:PixelEnv",
        max_episode_steps=task.max_steps,
        kwargs={"task": task.name},
    )
