"""TRL's reward functions, as a user's module has them."""

from trl import rewards

cosine = rewards.get_cosine_scaled_reward(max_len=60)
repetition = rewards.get_repetition_penalty_reward(ngram_size=2)
overlong = rewards.get_soft_overlong_punishment(max_completion_len=30, soft_punish_cache=25)
accuracy, reasoning_accuracy = rewards.accuracy_reward, rewards.reasoning_accuracy_reward
think_format = rewards.think_format_reward


def only_sums(completions, task, **kwargs):
    return [2.0 if each == "sums" else None for each in task]


def only_poems(completions, task, **kwargs):
    return [3.0 if each == "poems" else None for each in task]
