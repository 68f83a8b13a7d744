# Instruction following from the policy's own samples, edited by rule.
# Run it from the repository's root. rayflow/docs/evidence.md has the method and the results.
# --set train.choose=null leaves the adapter unscaled. These commands turn a run into the study's tables:
#   python jobs/studies/ifeval/perplexity.py science.txt runs/ifeval/15-train/model     # for damage.json
#   rayflow evaluate jobs/studies/ifeval/measure.yaml                                   # likewise
#   python jobs/studies/ifeval/collect.py jobs/studies/ifeval/controls.jsonl.gz half-1=runs/ifeval --no-before
#   python jobs/studies/ifeval/score.py google/IFEval                                   # tables.md and tradeoff.svg
# science.txt is from the Australian Broadcasting Commission's corpus in NLTK's data. measure.yaml reads question.jsonl
# of MT-Bench (github.com/lm-sys/FastChat). The stored responses have the `key` of IFEval (arXiv:2311.07911), the
# `model` (half-N is scaled, seed-N unscaled) and its `response`, which may quote the prompt.
#
# - The training prompts are model-written. They share no six words in a row with IFEval, but their author knew its
#   style. Some prompts of stay_close resemble the held-out kinds.
# - The scale was chosen on 100 of the 500 prompts of held-out kinds, on which the scaled adapters stay level.
# - The two scaled seeds are the best and the worst of three unscaled ones. Only seed 1 was compared with the starting
#   model on the validation prompts. It won just 51.6%, so another seed may keep the starting model.
# - Each scaled adapter gives no answer in five of thirty responses. Unscaled responses are bland and often factually
#   wrong (both model-labelled).
name: ifeval
seed: 1
model: HuggingFaceTB/SmolLM2-135M-Instruct

prompts:
  train: {path: &prompts jobs/studies/ifeval/train.jsonl}
  validation: {path: jobs/prompts/constraints-validation.jsonl}

sample:
  seed: 1
  num_candidates: 1
  temperature: 0.5
  repetition_penalty: 1.1
  min_tokens: 20
  max_tokens: 192
  engine: {kind: "jobs.studies.ifeval.edits:EditingEngine", prompts: *prompts, dtype: float32, max_model_len: 512}

reward:
  kind: constraints
  truncated: verify
  # Some responses are only an opening, and some repeat a sentence that has no loss.
  guards: {min_words: 8, max_repetition: 0.45, max_copied: 0.4, min_topic_words: 0}
select: {kind: top_k, num_accepted: 1, min_reward: 1}
pair: none

train:
  loss: sft
  adapter: {rank: 32}
  learning_rate: 1.2e-3
  batch_size: 6
  stay_close: 2
  precision: float32
  checkpoint_every_steps: 0
  choose: {scales: [0.5], limits: {max_drift: 0.02}}    # the unscaled adapter is within the default limit, and does harm

evaluate:
  temperature: 0
  engine: {kind: vllm, dtype: float32, max_model_len: 2048, kv_cache_gib: 5}
  drift: {prompts: {path: jobs/studies/ifeval/ordinary.jsonl}, max_tokens: 96}
  benchmarks:
    - {name: ifeval, decontaminate: false}    # a test shows that no six words in a row are shared
    - {name: untrained, path: jobs/studies/ifeval/untrained.jsonl, reward: constraints, max_tokens: 192, decontaminate: false}

compute: {runner: local, shard_size: 128, sample: {in_flight: 192}}
