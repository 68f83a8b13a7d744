# One round of the recipe (rayflow/docs/choose-a-method.md): the best against the worst of 8 samples, with DPO and an NLL term, on the
# half of the prompts with the largest reward margins.
extends: ../sentiment.yaml
name: margin-dpo-nll
sample: {num_candidates: 8, temperature: 1.0, top_k: 0}
select: {kind: all}
pair: {kind: best_worst, tied: all}
train: {loss: {kind: margin_dpo_nll}}
