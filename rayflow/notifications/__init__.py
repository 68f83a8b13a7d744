"""Notifications about jobs: Slack, a JSON webhook and a command."""
