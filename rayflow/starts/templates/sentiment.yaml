# VADER's sentiment of the response, in [-1, 1], minus 1 if it was truncated. Any "module:function" works here.
# It measures only sentiment, so the responses may get friendlier by going off topic.
reward: {kind: function, function: "rayflow.rewards.sentiment:compound", missing_eos_penalty: 1}
