name: mine
model: HuggingFaceTB/SmolLM2-135M-Instruct
prompts:
  train: {path: jobs/prompts/sentiment-train.jsonl}
reward: {kind: function, function: "my_reward:score"}
