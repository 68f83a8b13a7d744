# RSO with SFT and DPO, for one round on few prompts (rayflow/docs/choose-a-method.md): rejection sampling at any reward
# scale, SFT on the better response of each pair, and a small DPO term.
extends: ../sentiment.yaml
name: rso-sft-dpo
select: {kind: rejection, beta: auto, num_accepted: 4}
pair: {kind: first_round, ties: random}
train: {loss: {kind: sft_dpo}, num_epochs: 2}
