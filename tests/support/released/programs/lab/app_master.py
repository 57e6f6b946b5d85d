from pyboinc import pyboinc_call, pyboinc_master

squares = []


def make_calls():
    for number in range(12):
        pyboinc_call("app_slave.py", number)


def handle_result(output, job):
    assert job.host
    squares.append(output)


pyboinc_master(make_calls, handle_result)
print("The answer is", sum(squares))
