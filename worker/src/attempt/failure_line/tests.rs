use super::*;

/// Samples of failing programs' stderr, each with the expected reason.
const WRITTEN: &[(&str, &str, &str)] = &[
    ("a script's own words", "reading scene\nno brick.png\n\n  \n", "no brick.png"),
    ("nothing", "", ""),
    (
        "Python",
        "INFO:root:reading\nTraceback (most recent call last):\n  File \
             \"/n/workitems/j/job-1/t/wd/fit.py\", line 3, in <module>\n    main()\nKeyError: \
             'plate'\n",
        "KeyError: 'plate'",
    ),
    (
        "Python, a message of several lines",
        "Traceback (most recent call last):\n  File \"fit.py\", line 3, in <module>\n    \
             x.cuda()\nRuntimeError: CUDA error: out of memory\nCUDA kernel errors might be \
             asynchronously reported at some other API call, so the stacktrace below might be \
             incorrect.\nFor debugging consider passing CUDA_LAUNCH_BLOCKING=1.\nCompile with \
             `TORCH_USE_CUDA_DSA` to enable device-side assertions.\n\n",
        "RuntimeError: CUDA error: out of memory",
    ),
    (
        "Python, a heading with the reason below",
        "Traceback (most recent call last):\n  File \"fit.py\", line 3\nRuntimeError: \
             Error(s) in loading state_dict for Net:\n\tMissing key(s) in state_dict: \
             \"fc.bias\".\n",
        "RuntimeError: Error(s) in loading state_dict for Net: Missing key(s) in state_dict: \
             \"fc.bias\".",
    ),
    (
        "Python, an exception after another one",
        "Traceback (most recent call last):\n  File \"a.py\", line 2\nKeyError: 1\n\nDuring \
             handling of the above exception, another exception occurred:\n\nTraceback (most \
             recent call last):\n  File \"a.py\", line 4\nplates.NotFound\nsys:1: \
             ResourceWarning: unclosed file\n",
        "plates.NotFound",
    ),
    (
        "Python, a group of exceptions",
        "  + Exception Group Traceback (most recent call last):\n  |   File \"a.py\", line 1, \
             in <module>\n  | ExceptionGroup: two (1 sub-exception)\n  +-+---------------- 1 \
             ----------------\n    | Traceback (most recent call last):\n    |   File \"a.py\", \
             line 1\n    | ValueError: no brick\n    +------------------------------------\n",
        "ValueError: no brick",
    ),
    (
        "Python that ran a program",
        "bwa: no index for ref.fa\nTraceback (most recent call last):\n  File \"a.py\", line \
             2\nsubprocess.CalledProcessError: Command '['bwa']' returned non-zero exit status \
             1.\n",
        "bwa: no index for ref.fa",
    ),
    (
        "torchrun",
        "[rank1]: Traceback (most recent call last):\n[rank1]:   File \"train.py\", line 9, \
             in <module>\n[rank1]: ValueError: no such data\nE1222 18:00:00.1 \
             torch/distributed/elastic/multiprocessing/api.py:826] failed (exitcode: 1) \
             local_rank: 1 (pid: 7)\nTraceback (most recent call last):\n  File \"torchrun\", \
             line 8, in \
             <module>\ntorch.distributed.elastic.multiprocessing.errors.ChildFailedError: \
             \n=====\ntrain.py FAILED\n-----\nFailures:\n  <NO_OTHER_FAILURES>\n",
        "ValueError: no such data",
    ),
    (
        "a bar of progress and an exception",
        "\r  0%|          | 0/10 [00:00<?, ?it/s]\r 20%|██        | 2/10 [00:01<00:04,  \
             1.9it/s]\nTraceback (most recent call last):\n  File \"a.py\", line 2\nOSError: \
             [Errno 28] No space left on device\n",
        "OSError: [Errno 28] No space left on device",
    ),
    (
        "a bar alone",
        "\r  0%|          | 0/10 [00:00<?, ?it/s]\r 20%|██        | 2/10 [00:01<00:04,  \
             1.9it/s]",
        "",
    ),
    (
        "a bar of a program that was killed",
        "\r  0%|          | 0/10 [00:00<?, ?it/s]\r 20%|██        | 2/10 [00:01<00:04,  \
             1.9it/s]fit.sh: line 2:    77 Killed       python3 a.py\n",
        "fit.sh: line 2:    77 Killed       python3 a.py",
    ),
    (
        "curl",
        "  % Total    % Received\n\r  0     0    0     0\r100   10  100   10\rcurl: (22) The \
             requested URL returned error: 404\n",
        "curl: (22) The requested URL returned error: 404",
    ),
    (
        "R",
        "Error in bw(x) : need at least 2 points\nCalls: fit -> bw\nExecution halted\n",
        "Error in bw(x) : need at least 2 points",
    ),
    (
        "R, a long call",
        "Error in readPlates(folder, pattern, recursive = TRUE) : \n  no plates\nCalls: \
             main\nExecution halted\n",
        "Error in readPlates(folder, pattern, recursive = TRUE) : no plates",
    ),
    (
        "R, a missing file",
        "Error in gzfile(file, \"rb\") : cannot open the connection\nCalls: readRDS -> \
             gzfile\nIn addition: Warning message:\nIn gzfile(file, \"rb\") :\n  cannot open \
             compressed file 'plate.rds', probable reason 'No such file or directory'\nExecution \
             halted\n",
        "cannot open compressed file 'plate.rds', probable reason 'No such file or directory'",
    ),
    (
        "R, tidyverse",
        "Error in `filter()`:\nℹ In argument: `x > 1`.\nCaused by error:\n! object 'x' not \
             found\nBacktrace:\n     ▆\n  1. ├─df %>% filter(x > 1)\n  2. \
             └─rlang::abort(m)\nExecution halted\n",
        "Caused by error: ! object 'x' not found",
    ),
    (
        "Node.js",
        "/app/run.js:1\nthrow new Error('no brick.png')\n^\n\nError: no brick.png\n    at \
             Object.<anonymous> (/app/run.js:1:7)\n    at \
             node:internal/main/run_main_module:23:47 {\n  errno: -2,\n  code: \
             'ENOENT'\n}\n\nNode.js v20.11.0\n",
        "Error: no brick.png",
    ),
    (
        "Java",
        "Exception in thread \"main\" java.lang.RuntimeException: no input\n\tat \
             A.main(A.java:3)\nCaused by: java.io.FileNotFoundException: x.csv (No such file or \
             directory)\n\tat java.base/java.io.FileInputStream.open0(Native Method)\n\t... 1 \
             more\n",
        "Caused by: java.io.FileNotFoundException: x.csv (No such file or directory)",
    ),
    (
        "Rust, a panic",
        "\nthread 'main' (7) panicked at src/main.rs:2:5:\nno brick.png\nstack backtrace:\n   \
             0: __rustc::rust_begin_unwind\n             at \
             /rustc/1/library/std/src/panicking.rs:689:5\nnote: Some details are omitted, run \
             with `RUST_BACKTRACE=full`\n",
        "thread 'main' (7) panicked at src/main.rs:2:5: no brick.png",
    ),
    (
        "Rust, an error with its cause",
        "Error: reading x.csv\n\nCaused by:\n    No such file or directory (os error 2)\n",
        "Error: reading x.csv: No such file or directory (os error 2)",
    ),
    (
        "Go",
        "panic: runtime error: index out of range [5] with length 3\n\ngoroutine 1 \
             [running]:\nmain.main()\n\t/tmp/x.go:5 +0x1d\nexit status 2\n",
        "panic: runtime error: index out of range [5] with length 3",
    ),
    (
        "Go, a memory fault",
        "panic: runtime error: invalid memory address or nil pointer dereference\n[signal \
             SIGSEGV: segmentation violation code=0x1]\n\ngoroutine 1 \
             [running]:\nmain.main()\n\t/tmp/x.go:5 +0x1d\n",
        "panic: runtime error: invalid memory address or nil pointer dereference",
    ),
    (
        "bash",
        "/n/workitems/j/job-1/t/wd/fit.sh: line 3: bwa: command not found\n",
        "fit.sh: line 3: bwa: command not found",
    ),
    (
        "bash with -x",
        "+ cp x.csv /out\ncp: cannot stat 'x.csv': No such file or directory\n+ exit 1\n",
        "cp: cannot stat 'x.csv': No such file or directory",
    ),
    ("bash with -x, and silence", "+ test -f x.csv\n", "+ test -f x.csv"),
    ("time", "no brick.png\n\nreal\t0m0.002s\nuser\t0m0.001s\nsys\t0m0.001s\n", "no brick.png"),
    (
        "make",
        "make[1]: *** No rule to make target 'a.o', needed by 'a'.  Stop.\nmake: *** \
             [Makefile:2: all] Error 2\n",
        "make[1]: *** No rule to make target 'a.o', needed by 'a'.  Stop.",
    ),
    (
        "make, of a silent command",
        "make[1]: *** [Makefile:9: a] Error 3\nmake: *** [Makefile:2: all] Error 2\n",
        "make[1]: *** [Makefile:9: a] Error 3",
    ),
    (
        "make, and what a script said then",
        "make: *** [Makefile:9: a] Error 3\nno brick.png\n",
        "no brick.png",
    ),
    (
        "gcc",
        "x.c: In function 'main':\nx.c:3:5: error: 'y' undeclared (first use in this \
             function)\n    3 |     y = 1;\n      |     ^\nx.c:3:5: note: each undeclared \
             identifier is reported only once\nmake: *** [Makefile:2: x] Error 1\n",
        "x.c:3:5: error: 'y' undeclared (first use in this function)",
    ),
    (
        "a linker",
        "/usr/bin/ld: x.o: in function `main':\nx.c:(.text+0x5): undefined reference to \
             `foo'\ncollect2: error: ld returned 1 exit status\n",
        "x.c:(.text+0x5): undefined reference to `foo'",
    ),
    (
        "Perl",
        "Can't locate Plate.pm in @INC (@INC contains: /etc/perl) at fit.pl line 3.\nBEGIN \
             failed--compilation aborted at fit.pl line 3.\n",
        "Can't locate Plate.pm in @INC (@INC contains: /etc/perl) at fit.pl line 3.",
    ),
    (
        "Julia",
        "ERROR: LoadError: SystemError: opening file \"x\": No such file or \
             directory\nStacktrace:\n  [1] systemerror(p::String)\n    @ Base ./error.jl:176\nin \
             expression starting at /x.jl:1\n",
        "ERROR: LoadError: SystemError: opening file \"x\": No such file or directory",
    ),
    (
        "Fortran",
        "At line 3 of file x.f90 (unit = 10)\nFortran runtime error: Cannot open file 'x': No \
             such file or directory\n\nError termination. Backtrace:\n#0  0x7f1122334455 in \
             ???\n#1  0x7f1122334466 in ???\n",
        "Fortran runtime error: Cannot open file 'x': No such file or directory",
    ),
    (
        "C++",
        "terminate called after throwing an instance of 'std::runtime_error'\n  what():  no \
             brick\nfit.sh: line 2:    77 Aborted                 (core dumped) ./x\n",
        "what():  no brick",
    ),
    (
        "a memory fault",
        "loading\nfit.sh: line 2:    77 Segmentation fault      (core dumped) ./x\n",
        "fit.sh: line 2:    77 Segmentation fault      (core dumped) ./x",
    ),
    (
        "MPI, an abort",
        "no brick.png\n\
             --------------------------------------------------------------------------\n\
             MPI_ABORT was invoked on rank 0 in communicator MPI_COMM_WORLD\nwith errorcode \
             1.\n\nNOTE: invoking MPI_ABORT causes Open MPI to kill all MPI \
             processes.\n\
             --------------------------------------------------------------------------\n",
        "no brick.png",
    ),
    (
        "MPI, a silent abort",
        "--------------------------------------------------------------------------\n\
             MPI_ABORT was invoked on rank 0 in communicator MPI_COMM_WORLD\nwith errorcode \
             1.\n--------------------------------------------------------------------------\n",
        "MPI_ABORT was invoked on rank 0 in communicator MPI_COMM_WORLD",
    ),
    (
        "MPI, a memory fault",
        "[n1:77] *** Process received signal ***\n[n1:77] Signal: Segmentation fault \
             (11)\n[n1:77] Signal code: Address not mapped (1)\n[n1:77] [ 0] \
             /lib/libc.so.6(+0x42520)[0x7f1122334455]\n[n1:77] *** End of error message ***\n",
        "Signal: Segmentation fault (11)",
    ),
    (
        "colours",
        "\u{1b}[1m\u{1b}[31merror\u{1b}[0m: no \u{1b}]8;;x\u{7}brick\r\n",
        "error: no brick",
    ),
    (
        "an address",
        "bad plate <Plate at 0x7f1122aabbcc>, code 0x1f\n",
        "bad plate <Plate at 0x…>, code 0x1f",
    ),
    ("a warning last", "no brick.png\nfit.py:3: UserWarning: slow\n", "no brick.png"),
];

fn directories() -> TaskLayout {
    TaskLayout { directory: "/n/workitems/j/job-1/t".into() }
}

#[test]
fn the_reason_is_found_in_what_programs_write() {
    let wrong = WRITTEN.iter().filter_map(|(program, written, expected)| {
        let found = from_stderr(written, &directories());
        (found != *expected).then(|| format!("{program}: {found:?}, not {expected:?}"))
    });
    let wrong: Vec<String> = wrong.collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn an_error_long_ago_is_not_the_reason() {
    let retried = format!(
        "ERROR: no answer, trying again\n{}no brick.png\n",
        "reading\n".repeat(LINES_AFTER_ERROR_MAX)
    );
    assert_eq!(from_stderr(&retried, &directories()), "no brick.png");
}

#[test]
fn of_stdout_only_errors_count() {
    let found = |stdout| from_stdout(stdout, &directories());
    assert_eq!(found("frame 1 done\n"), "");
    assert_eq!(found("reading\nERROR: no brick.png\nend\n"), "ERROR: no brick.png");
}

#[test]
fn a_long_reason_has_both_of_its_ends() {
    let found = from_stderr(&format!("Error: {}: no brick", "x".repeat(900)), &directories());
    assert!(found.starts_with("Error: x") && found.ends_with("x: no brick"), "{found}");
    assert_eq!(found.chars().count(), LENGTH_MAX);
}
