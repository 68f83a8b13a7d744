# A cheap verifier filters the responses, and an LLM judge rates those that pass. A wrong answer gets -1 and never
# reaches the judge. A right answer gets the judge's rating, from 1 to 5.
reward:
  kind: chain
  members:
    - reward: {kind: math}    # compares with the row's `answer`
    - reward:
        kind: judge
        # This judge needs about 8 GB of memory and is a weak grader: use a larger model for real work.
        # For a server: {kind: openai, url: "http://127.0.0.1:8000/v1", model: NAME}
        judge: {kind: engine, model: HuggingFaceTB/SmolLM2-1.7B-Instruct, engine: {kind: transformers}}
        instructions: The solution is easy to follow and has no needless steps.

# Each prompt's best response is paired with its worst.
select: {kind: all}
pair: {kind: best_worst}
