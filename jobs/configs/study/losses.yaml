# Losses and a LoRA adapter on the task of sentiment.yaml: rayflow study run jobs/configs/study/losses.yaml
# Every method trains on the same 8 plain samples per prompt and on VADER's scores, so only the loss differs.
name: losses
runs_dir: runs/studies
seed: 1
seeds: [1, 2, 3]
model: HuggingFaceTB/SmolLM2-135M-Instruct
parts: {run: losses/run.yaml, evaluation: losses/evaluation.yaml}

rows:
  dpo:
    title: DPO
    group: sft
  lora:
    title: DPO, LoRA of rank 32
    group: sft
    settings: {train.adapter: {kind: lora, rank: 32}, train.learning_rate: 6.0e-4}
  per-token:
    title: per-token DPO
    group: sft
    settings: {train.loss: {kind: dpo_per_token, gamma: 10}}
  likelihood:
    title: DPO + likelihood
    group: sft
    settings:
      train.loss:
        kind: weighted_sum
        parts: [{loss: {kind: sigmoid_norm, gamma: 0.5}}, {loss: chosen_likelihood, weight: 1}]
  apo-zero:
    title: APO-zero
    group: sft
    settings: {train.loss: {kind: apo_zero, gamma: 0.5}}
  ipo:
    title: IPO
    group: sft
    settings: {train.loss: {kind: ipo, gamma: 0.05}}
  qrpo:
    title: QRPO, gamma 0.003
    settings: {pair: none, train.loss: {kind: qrpo, gamma: 0.003}}
  nca:
    title: NCA
    settings: {pair: none, train.loss: {kind: nca, gamma: 0.5, beta: 0.25}}
  info-nca:
    title: InfoNCA
    settings: {pair: none, train.loss: {kind: info_nca, gamma: 0.5, beta: 0.25}}

tables:
  losses:
    title: Losses on the same samples
    rows: [dpo, lora, per-token, likelihood, apo-zero, ipo, qrpo, nca, info-nca]
