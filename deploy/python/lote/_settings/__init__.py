"""What a call gets from its program besides its function.

`gathering.py` is the program's side, and `set_up.py` the task's.
"""
