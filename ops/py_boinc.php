#!/usr/bin/env php
<?php
// Prepares a BOINC project for PyBOINC: run it with PHP's command line inside the project.
//
//     cd /home/boincadm/projects/test
//     php CLONE/ops/py_boinc.php --dry-run          # CLONE: PyBOINC's sources
//     php CLONE/ops/py_boinc.php
//
// It finds the project (BOINC_PROJECT_DIR, else this directory or one above it, else PYBOINC_DIR),
// hands all arguments to `pyboinc setup`, and ends with its exit code.  The command `pyboinc` is the
// one that the environment variable PYBOINC names, else the first in PATH.

if (PHP_SAPI !== 'cli') {
    // Somebody may have copied it into html/ops: no visitor may change the project.
    http_response_code(403);
    exit("py_boinc.php is run by PHP's command line, not by a web server\n");
}

function fail($message) {
    fwrite(STDERR, "py_boinc.php: $message\n");
    exit(2);
}

$given = getenv('BOINC_PROJECT_DIR');
$project = $given ?: getcwd();
while (!$given && !is_file("$project/config.xml") && dirname($project) !== $project) {
    $project = dirname($project);
}
$variable = 'BOINC_PROJECT_DIR';
if (!$given && !is_file("$project/config.xml") && getenv('PYBOINC_DIR')) {
    $variable = 'PYBOINC_DIR';
    $project = $given = getenv($variable);
}
if (!is_file("$project/config.xml")) {
    fail($given ? "$variable is $given, and no config.xml is there"
        : 'no project here: neither ' . getcwd() . ' nor a directory above it has a config.xml; '
        . 'go to the directory of your project, or name it in PYBOINC_DIR');
}

$command = getenv('PYBOINC');
foreach (explode(PATH_SEPARATOR, (string) getenv('PATH')) as $place) {
    if (!$command && is_file("$place/pyboinc") && is_executable("$place/pyboinc")) {
        $command = "$place/pyboinc";
    }
}
if (!$command) {
    fail("the command pyboinc is not in PATH; install it, and name it:\n"
        . "    python3 -m venv ~/pyboinc && ~/pyboinc/bin/pip install CLONE    # CLONE: PyBOINC's sources\n"
        . '    PYBOINC=~/pyboinc/bin/pyboinc php ' . $argv[0]);
}
if (!is_file($command) || !is_executable($command)) {
    fail("PYBOINC is $command, which can not be run; name the command pyboinc of its environment");
}
if (!function_exists('proc_open')) {
    fail("this PHP may start no programs (proc_open, see disable_functions in php.ini); type:\n    "
        . escapeshellarg($command) . ' setup ' . escapeshellarg($project));
}

// Since PHP 7.4 an array is started without a shell; older versions need a quoted line.
$words = array_merge([$command, 'setup', $project], array_slice($argv, 1));
if (PHP_VERSION_ID < 70400) {
    $words = 'exec ' . implode(' ', array_map('escapeshellarg', $words));
}
$process = proc_open($words, [STDIN, STDOUT, STDERR], $pipes);
if ($process === false) {
    fail("$command could not be started");
}
exit(proc_close($process));
