extends: promoted.yaml
name: recipe
reward: {kind: function, function: "letters:stars"}
select: {beta: 4.0}
train: {loss: sft_dpo}
refresh: {promote: {deploy: null}}
