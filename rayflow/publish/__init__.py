"""Taking results away: exported pairs, a merged adapter, and uploads to the Hugging Face Hub."""
