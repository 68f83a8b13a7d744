# The RSO paper's comparison (arXiv:2309.06657, Tables 1 and 2, Figure 3) at a scale that runs on two CPU cores:
# controlled sentiment with a 135M-parameter model.   rayflow study run jobs/configs/study/sentiment.yaml
name: sentiment
runs_dir: runs/studies
seed: 1
seeds: [1, 2, 3]
model: HuggingFaceTB/SmolLM2-135M-Instruct
parts: {preferences: preferences.yaml, proxy: proxy.yaml, run: run.yaml, evaluation: evaluation.yaml}

rows:
  raft:
    title: RAFT
    settings: {select: {kind: top_k, num_accepted: 1}, pair: none, train.loss: {kind: cross_entropy}}
  rest:
    title: ReST
    settings: {select: {kind: threshold, threshold: 0.7, scale: prompt}, pair: none, train.loss: {kind: cross_entropy}}

  # The annotator's pairs: sampled as in preferences.yaml and labelled by sampling from the gold reward, on the prompts
  # of all rows and token for token. They are new labels of the same annotator, not the pairs the proxy was
  # trained on: a file of texts would have lost which responses were truncated, and names other prompts.
  direct-sigmoid_norm:
    title: DPO, direct
    group: direct
    settings: &direct
      sample.num_candidates: 8
      sample.temperature: 1.0
      sample.top_k: 0
      reward: {kind: function, function: "rayflow.rewards.sentiment:compound"}
      select: {kind: first_k, num_accepted: 8}
      pair: {kind: first_round, labels: sample, temperature: 0.1, ties: random}
      train.loss: {kind: sigmoid_norm, gamma: 0.5}
  direct-hinge:
    title: hinge (SLiC), direct
    group: direct
    settings: {<<: *direct, train.loss: {kind: hinge, gamma: 0.05}}
  direct-hinge_norm:
    title: hinge-norm, direct
    group: direct
    settings: {<<: *direct, train.loss: {kind: hinge_norm, gamma: 0.5}}

  sft-sigmoid_norm:
    title: DPO, sft-sample-rank
    group: sft
    settings: {select: {kind: first_k, num_accepted: 8}, train.loss: {kind: sigmoid_norm, gamma: 0.5}}
  sft-hinge:
    title: hinge (SLiC), sft-sample-rank
    group: sft
    settings: {select: {kind: first_k, num_accepted: 8}, train.loss: {kind: hinge, gamma: 0.05}}
  sft-hinge_norm:
    title: hinge-norm, sft-sample-rank
    group: sft
    settings: {select: {kind: first_k, num_accepted: 8}, train.loss: {kind: hinge_norm, gamma: 0.5}}

  rso-sigmoid_norm:
    title: sigmoid-norm, rso-sample-rank
    group: rso
    settings: {train.loss: {kind: sigmoid_norm, gamma: 0.5}}
  rso-hinge:
    title: hinge, rso-sample-rank
    group: rso
    settings: {train.loss: {kind: hinge, gamma: 0.05}}
  rso-hinge_norm:
    title: hinge-norm, rso-sample-rank
    group: rso
    settings: {train.loss: {kind: hinge_norm, gamma: 0.5}}

  rs-dpo:
    title: RS-DPO
    # The first 16 of the shared candidates. Tau and eta are of the paper's grids (0.8 to 1.2, 0.80 to 0.90), its
    # smallest gap: 1.11. The proxy's rewards are log-odds of Bradley-Terry's model, as that gap asks for; gamma is
    # ten times the paper's 0.1, as in the other rows.
    settings:
      select: {kind: first_k, num_accepted: 16}
      pair: {kind: gap, tau: 0.8, eta: 0.80}
      train.loss: {kind: sigmoid_norm, gamma: 1.0}
  best-worst:
    title: best against worst
    settings: {select: {kind: all}, pair: {kind: best_worst}, train.loss: {kind: sigmoid_norm, gamma: 0.5}}
  rrhf:
    title: RRHF
    settings: {select: {kind: first_k, num_accepted: 8}, pair: none, train.loss: {kind: rrhf}}
  rso-gumbel:
    title: Gumbel (exact softmax)
    group: rso
    settings:
      select: {kind: gumbel, beta: 0.5, num_accepted: 8}
      train.loss: {kind: sigmoid_norm, gamma: 0.5}

  # Table 2 adds the tournament, and pairs of all 64 candidates.
  sft-tournament:
    title: sft-8, tournament
    group: sft
    settings: {select: {kind: first_k, num_accepted: 8}, pair: {kind: tournament}}
  rso-tournament:
    title: rso-8, tournament
    group: rso
    settings: {pair: {kind: tournament}}
  sft64-first-round:
    title: sft-64, first-round
    group: sft
    settings: {select: {kind: all}}
  sft64-tournament:
    title: sft-64, tournament
    group: sft
    settings: {select: {kind: all}, pair: {kind: tournament}}

# Gamma is ten times the paper's (0.05, swept over 0.005 and 0.5). After a dozen steps of a small model |D|, by how
# much a pair's log-ratios differ, is about a tenth of the paper's: at 0.05 both losses would still be straight lines
# in D, and the same. Hinge without the reference keeps 0.05: it reads log-probabilities, which differ by as many nats
# as the paper's before any training.
sweeps:
  gamma:
    title: Gamma of the loss (Figure 3)
    row: rso-sigmoid_norm
    setting: train.loss.gamma
    own: 0.5
    values: [0.05, 5]
    source: &own_only No numbers of the paper are beside it, since it shows these as a drawing.
  beta:
    title: Beta of the selection (Figure 3)
    row: rso-sigmoid_norm
    setting: select.beta
    own: 0.5
    values: [0, 0.05, 1.5, 5]               # 1.5 is added because `rayflow diagnose` calls 0.5 too small for this proxy
    source: *own_only

notes:
  - >-
    Gamma is ten times the paper's, for every loss that is normalised by the reference: with a dozen steps of a small
    model the differences of log-ratios are about a tenth as large, and at the paper's 0.05 sigmoid-norm and hinge-norm
    would be the same straight line. The notes below say how large gamma times D has become.
  - >-
    The direct rows learn from fresh label draws of the annotator that labelled the proxy's training pairs, on the
    prompts of all rows, four pairs to a prompt as in the others.

tables:
  table1:
    title: Table 1, losses and where the pairs come from
    source: >-
      Beside it the paper's win rates with the sigmoid-norm loss, on Reddit TL;DR and on AnthropicHH, with T5-large.
    rows:
      - raft
      - rest
      - direct-sigmoid_norm
      - direct-hinge
      - direct-hinge_norm
      - sft-sigmoid_norm
      - sft-hinge
      - sft-hinge_norm
      - rso-sigmoid_norm
      - rso-hinge
      - rso-hinge_norm
    paper:
      TL;DR, proxy: {raft: 74.84, rest: 49.03, direct-sigmoid_norm: 84.35, sft-sigmoid_norm: 88.63, rso-sigmoid_norm: 92.37}
      TL;DR, gold: {raft: 68.51, rest: 46.17, direct-sigmoid_norm: 76.09, sft-sigmoid_norm: 78.14, rso-sigmoid_norm: 82.22}
      HH, proxy: {raft: 58.21, rest: 43.48, direct-sigmoid_norm: 51.63, sft-sigmoid_norm: 85.09, rso-sigmoid_norm: 86.94}
      HH, gold: {raft: 40.00, rest: 30.33, direct-sigmoid_norm: 36.13, sft-sigmoid_norm: 58.65, rso-sigmoid_norm: 59.15}
  table2:
    title: Table 2, how many candidates and which pairs
    source: The rows of the paper's Table 2; its numbers are not reproduced here.
    rows: [sft-sigmoid_norm, sft-tournament, rso-sigmoid_norm, rso-tournament, sft64-first-round, sft64-tournament]
  more:
    title: Further methods
    source: Not in the paper's tables.
    rows: [rs-dpo, best-worst, rrhf, rso-gumbel, rso-sigmoid_norm]
