# A reward model: a sequence classifier from the Hub, or from `rayflow train-reward`. This one rates sentiment.
reward:
  kind: classifier
  model: distilbert/distilbert-base-uncased-finetuned-sst-2-english
  label: POSITIVE
  missing_eos_penalty: 2
  guards: {penalty: 8}    # in units of the reward, whose logits span about 8
