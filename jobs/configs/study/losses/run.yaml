# The prompts and the training of ../run.yaml; 8 samples of each, scored by the gold reward itself.
extends: ../run.yaml
sample: {num_candidates: 8}
reward: {kind: function, function: "rayflow.rewards.sentiment:compound"}
select: {kind: first_k, num_accepted: 8}
