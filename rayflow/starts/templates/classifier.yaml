# A reward model: a sequence classifier from the Hub, or from `rayflow train-reward`. This one rates sentiment.
reward:
  kind: classifier
  model: distilbert/distilbert-base-uncased-finetuned-sst-2-english
  label: POSITIVE
  missing_eos_penalty: 2
  guards: {penalty: 8}    # in units of the reward, whose logits span about 8

# A reward model ranks two good responses little better than chance, so only pairs with a clear gap are trained on.
select: {kind: rejection, beta: 1.0, num_accepted: 8}
pair: {kind: gap, eta: 0.62}    # logits that differ by 0.49 or more
