"""`rayflow publish`: what goes to the Hugging Face Hub (`contents`), and how it gets there (`send`)."""
