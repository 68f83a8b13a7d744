# The RSO paper's Table 1 and Figure 3, and RS-DPO's claim, on WebNLG. run.sh trains the models that this file names.
name: paper
seed: 1
seeds: [1, 2, 3]
model: runs/t5-sft/03-train/model
parts: {run: run.yaml, evaluation: evaluation.yaml}

rows:
  rso: {title: "RSO, sigmoid-norm", group: rso}
  plain:
    title: plain samples, sigmoid-norm
    group: sft
    settings: &plain {select: {kind: first_k, num_accepted: 8}}
  top-k: {title: "top-k, sigmoid-norm", settings: {select: {kind: top_k, num_accepted: 8}}}
  direct:
    title: people's pairs, sigmoid-norm (DPO)
    group: direct
    num_seeds: 1
    settings: &direct
      source: direct
      prompts.train.path: data/human-train-widest.jsonl
      select: null
      pair: null
      reference.source: recompute

  rso-hinge: {title: "RSO, hinge", group: rso, num_seeds: 1, settings: &hinge {train.loss: {kind: hinge, gamma: 0.3}}}
  plain-hinge: {title: "plain samples, hinge (SLiC)", group: sft, num_seeds: 1, settings: {<<: [*plain, *hinge]}}
  direct-hinge: {title: "people's pairs, hinge (SLiC)", group: direct, num_seeds: 1, settings: {<<: [*direct, *hinge]}}
  rso-hinge-norm:
    {title: "RSO, hinge-norm", group: rso, num_seeds: 1, settings: &norm {train.loss: {kind: hinge_norm, gamma: 0.3}}}
  plain-hinge-norm: {title: "plain samples, hinge-norm", group: sft, num_seeds: 1, settings: {<<: [*plain, *norm]}}
  direct-hinge-norm: {title: "people's pairs, hinge-norm", group: direct, num_seeds: 1, settings: {<<: [*direct, *norm]}}

  raft: {title: RAFT, num_seeds: 1, settings: {select: {kind: knockout}, pair: none, train.loss: {kind: sft}}}
  rest:
    title: ReST
    num_seeds: 1
    settings: {select: {kind: threshold, threshold: 0.7, scale: prompt}, pair: none, train.loss: {kind: sft}}

  recipe:
    title: RSO with SFT and DPO
    num_seeds: 1
    settings:
      <<: &recipe {select.beta: auto, pair.ties: random, train.loss: {kind: sft_dpo}}
      select.num_accepted: 4
      train.num_epochs: 2
      train.batch_size: 8
  # These two sample as many candidates as the row above, and train on as many tokens.
  recipe-8: {title: "RSO with SFT and DPO, 8 accepted and one epoch", num_seeds: 1, settings: *recipe}
  recipe-wide:
    title: RSO with SFT and DPO, 2 of 16 candidates on four times the prompts
    num_seeds: 1
    settings: {<<: *recipe, prompts.train.limit: 400, sample.num_candidates: 16, select.num_accepted: 2, train.batch_size: 16}

  beta-low: {title: "RSO, beta 0.05", group: rso, num_seeds: 1, settings: {select.beta: 0.05}}
  beta-high: {title: "RSO, beta 5", group: rso, num_seeds: 1, settings: {select.beta: 5}}

  # RS-DPO's paper has pointwise reward models and 16 samples. Each tau is that model's standard deviation within a
  # prompt, from reward-models.md.
  best-worst-good:
    title: best against worst, good reward model
    num_seeds: 1
    settings: &good
      reward: {kind: classifier, model: runs/good-classifier/04-train/model}
      select: {kind: first_k, num_accepted: 16}
      pair: {kind: best_worst}
  best-worst-weak:
    title: best against worst, weak reward model
    num_seeds: 1
    settings: &weak {<<: *good, reward: {kind: classifier, model: runs/weak-classifier/04-train/model}}
  rs-dpo-good: {title: "RS-DPO, good reward model", num_seeds: 1, settings: {<<: *good, pair: {kind: gap, tau: 1.17, eta: 0.85}}}
  rs-dpo-weak: {title: "RS-DPO, weak reward model", num_seeds: 1, settings: {<<: *weak, pair: {kind: gap, tau: 0.00747, eta: 0.85}}}

tables:
  table1:
    title: Table 1
    source: The paper's win rates are those of T5-large on Reddit TL;DR.
    rows: [raft, rest, direct, plain, rso, direct-hinge, plain-hinge, rso-hinge, direct-hinge-norm, plain-hinge-norm,
           rso-hinge-norm, recipe, recipe-8, recipe-wide]
    paper:
      TL;DR, proxy: {raft: 74.84, rest: 49.03, direct: 84.35, plain: 88.63, rso: 92.37}
      TL;DR, gold: {raft: 68.51, rest: 46.17, direct: 76.09, plain: 78.14, rso: 82.22}
  betas: {title: "Figure 3: from top-k to plain samples", rows: [top-k, beta-low, rso, beta-high, plain]}
  rs-dpo: {title: RS-DPO, rows: [rs-dpo-good, best-worst-good, rs-dpo-weak, best-worst-weak]}
