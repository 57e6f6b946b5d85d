"""Real masters and commands in temporary directories, and checks of what they leave."""
