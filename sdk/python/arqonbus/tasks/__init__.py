"""Tasks: typed functions that run as operators (ADR 52).

supervisor   the `worker` command, which restarts its processes
serving      runs the operators of one process
app          the decorator, and the connection
handler      calls a function for its jobs
task         the decorated function
mapping      `map` and `attach`
calls        jobs to submit or hand over to, and their handles
options      the decorator's options, applied to the queue
signature    arguments and results as JSON
"""
