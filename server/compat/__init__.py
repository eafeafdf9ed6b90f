"""What stored runs of earlier versions need. They are upgraded when they are loaded, so the rounds know one format.

checkpoints   the state of a checkpoint, and the start of a training cycle
plans         the plan of a run that has stored none
upgrades      the event from which on a run follows this version's rules
"""
