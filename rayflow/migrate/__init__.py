"""The only code that knows earlier releases. Everything else sees directories and settings in today's form.

door.py           `migrate(directory)`, which every reader calls first, and the steps of each kind of directory
directory.py      what a step reads and writes, and how all changes are stored at once
runs.py, rounds.py, tables.py, verdicts.py, schedules.py    the steps
generations.py, days.py    what only a running job can look up: a generation's name, and the files of a day
checkpoints.py    the checkpoints that Ray Train's list does not have
roles.py          the roles of stages that were stored without any
corrections.py    defaults that were wrong, and how finished work stays valid without them
settings.py       the settings that a release lacked, its defaults and its spellings
defaults.py       what a job keeps of them when its YAML file resumes it

Parquet, Arrow and Delta files are never rewritten. Their readers take a missing optional column as null.

A migration is safe under a kill and with several commands at once. A directory that is read-only, or in which an
earlier release is still at work, is migrated in memory and stays as it is. A stage without a digest of the user's
code is kept, and gets the current digest. Opening a directory in a newer format fails, and changes nothing.

The commits of the releases: 0.1.0 is 008503d and 3ebf7c1, 0.3.0 is b232e47e, 0.4.0 is 1720bd38, 0.5.0 is b396a0cf,
0.6.0 is d17f23c1, and 0.7.0 is 11a1fc11.
"""
