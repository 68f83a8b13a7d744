"""Preference optimisation of a language model: groups of responses in, a fine-tuned model folder out.

`dataset` is the data on disk, `batches` decides which worker sees which group when, `pack` lays a prompt
and its responses out as one sequence, `scorers` scores them, `steps` ties them to a loss, and a backend (one
process, or `deepspeed`: ZeRO over several) owns the weights. Nothing here knows about Ray.

Sampled token ids are never decoded and tokenized again, so sampling and training cannot disagree about them. They
pass through `Generation.token_ids`, `Candidates.token_ids`, `TrainingGroup.response_token_ids` and `Batch.input_ids`,
and the loss gets their sums as `LossInputs.logprobs`. Responses of a dataset or a teacher arrive as text, and are
tokenized with the policy's chat template.
"""
