extends: nightly.yaml
name: promoted
prompts: {evaluation: {path: held-out.jsonl}}
reference: {precision: float32}
train: {learning_rate: 1.0e-3, batch_size: 2, precision: float32, checkpoint_every_steps: 0}
evaluate: {num_samples: 8, num_resamples: 100}
refresh:
  # The fake engine ignores the weights, so no model is better than another.
  promote: {min_win_rate: 0.0, check_collapse: false, deploy: 'echo "$RAYFLOW_MODEL_VERSION" >> deployed.txt'}
