# Does rejection sampling beat plain samples, as in the RSO paper (arXiv:2309.06657, Table 1), where the proxy is good
# and beta fits it?   rayflow study run jobs/configs/study/rejection.yaml
name: rejection
runs_dir: runs/studies
seed: 1
seeds: [1, 2, 3]
model: EleutherAI/pythia-31m   # small enough for two cores in float32
keep_models: true   # ../evaluate/rejection.yaml reads them
parts:
  preferences: rejection/preferences.yaml
  proxy: rejection/proxy.yaml
  run: rejection/run.yaml
  evaluation: rejection/evaluation.yaml

proxies:
  weak: {data.train.limit: 20}   # a tenth of the preferences
  poor: {data.train.limit: 20, data.holdout_fraction: 0.7}   # fewer still: most of those 20 prompts are held out
  poorest: {data.train.limit: 20, data.holdout_fraction: 0.9}

rows:
  sft-sigmoid_norm:
    title: sigmoid-norm, sft-sample-rank
    group: sft
    settings: &plain
      select: {kind: first_k, num_accepted: 8}
  rso-sigmoid_norm:
    title: sigmoid-norm, rso-sample-rank
    group: rso
  direct-sigmoid_norm:
    title: sigmoid-norm, direct
    group: direct
    settings: &direct   # fresh pairs of the annotator, as in sentiment.yaml
      <<: *plain
      sample.num_candidates: 8
      sample.temperature: 1.0
      reward: {kind: function, function: "rayflow.rewards.sentiment:compound"}
      pair: {kind: first_round, labels: sample, temperature: 0.1, ties: random}

  sft-hinge_norm:
    title: hinge-norm, sft-sample-rank
    group: sft
    settings: {<<: *plain, train.loss: &hinge {kind: hinge_norm, gamma: 0.5}}
  rso-hinge_norm:
    title: hinge-norm, rso-sample-rank
    group: rso
    settings: {train.loss: *hinge}
  direct-hinge_norm:
    title: hinge-norm, direct
    group: direct
    settings: {<<: *direct, train.loss: *hinge}

  rso-per-token:
    title: per-token DPO, rso-sample-rank
    group: rso
    settings: {train.loss: {kind: dpo_per_token, gamma: 10}}

  sft-further:   # rejection sampling ends further from the SFT policy: do plain samples keep up at that KL?
    title: gamma 0.3, sft-sample-rank
    group: sft
    settings: {<<: *plain, train.loss.gamma: 0.3}

  weak-sft:
    title: weak proxy, sft-sample-rank
    group: sft
    settings: {<<: *plain, reward.model: "{proxy_weak}"}
  weak-rso:
    title: weak proxy, rso-sample-rank
    group: rso
    settings: {reward.model: "{proxy_weak}"}
  poor-sft:
    title: poor proxy, sft-sample-rank
    group: sft
    settings: {<<: *plain, reward.model: "{proxy_poor}"}
  poor-rso:
    title: poor proxy, rso-sample-rank
    group: rso
    settings: {reward.model: "{proxy_poor}"}
  poorest-sft:
    title: poorest proxy, sft-sample-rank
    group: sft
    settings: {<<: *plain, reward.model: "{proxy_poorest}"}
  poorest-rso:
    title: poorest proxy, rso-sample-rank
    group: rso
    settings: {reward.model: "{proxy_poorest}"}

tables:
  table1:
    title: Table 1, losses and where the pairs come from
    source: Beside it the paper's win rates with the sigmoid-norm loss, on Reddit TL;DR and on AnthropicHH, with T5-large.
    rows: [direct-sigmoid_norm, sft-sigmoid_norm, rso-sigmoid_norm, direct-hinge_norm, sft-hinge_norm, rso-hinge_norm, rso-per-token]
    paper:
      TL;DR, proxy: {direct-sigmoid_norm: 84.35, sft-sigmoid_norm: 88.63, rso-sigmoid_norm: 92.37}
      TL;DR, gold: {direct-sigmoid_norm: 76.09, sft-sigmoid_norm: 78.14, rso-sigmoid_norm: 82.22}
      HH, proxy: {direct-sigmoid_norm: 51.63, sft-sigmoid_norm: 85.09, rso-sigmoid_norm: 86.94}
      HH, gold: {direct-sigmoid_norm: 36.13, sft-sigmoid_norm: 58.65, rso-sigmoid_norm: 59.15}
  proxies:
    title: Four proxies
    source: Sigmoid-norm in all rows. The proxy win rate is always that of the best proxy.
    rows: [poorest-sft, poorest-rso, poor-sft, poor-rso, weak-sft, weak-rso, sft-sigmoid_norm, rso-sigmoid_norm]
  divergence:
    title: Plain samples, held less tightly
    source: Sigmoid-norm and the best proxy in all three; gamma is 0.5 in the other two.
    rows: [sft-sigmoid_norm, sft-further, rso-sigmoid_norm]

gains: {poorest-rso: poorest-sft, poor-rso: poor-sft, weak-rso: weak-sft, rso-sigmoid_norm: sft-sigmoid_norm}
