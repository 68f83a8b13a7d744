# A custom reward function, with the signature `(prompt, response)` or that of TRL or verl. This one is in reward.py.
reward: {kind: function, function: "reward:mentions_keyword"}
