"""An LLM judge as a reward, with or without a rubric."""
