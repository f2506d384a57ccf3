// Emits the launcher instructions that write a container's output to its log file, with a timestamp
// for each record.
//
//   log      | seconds 8 | ns 8 | length 4 | stream 4 | bytes |
//
// A full log is rotated (log.1, log.2, ...), overwriting the oldest file. If the disk is full, the
// record is dropped, so the container never waits for disk space. However, the container does wait
// if a reader has locked the oldest file. Readers that must not miss output, such as `run` in the
// foreground, take this lock.

import { O_CLOEXEC, O_WRONLY } from '../../../../net/linux/constants.ts'
import { headerBytes, readBytes } from '../log-record.ts'
import { launchFiles, logName } from './launch-status.ts'
import type { Label, ProgramBuilder, ProgramValue } from './syscall-program.ts'
import { AT_FDCWD } from './syscalls.ts'

export interface LogPlan {
  /** The size limit of one log file. */
  readonly bytesMax: number
  /** The total number of log files to keep, including the current file. */
  readonly filesMax: number
}

const O_CREAT = 0o100
const O_APPEND = 0o2000
const SEEK_END = 2
const POLLIN = 1
const LOCK_EX = 2
const LOCK_NB = 4
const P_PID = 1
const WNOHANG = 1
const WEXITED = 4
const WNOWAIT = 0x100_0000
const siginfoBytes = 128
/** The interval at which the launcher checks whether a reader has unlocked a log file. */
const readerWaitNs = 5_000_000

/** The current log file. */
interface LogFile {
  readonly file: ProgramValue
  readonly size: ProgramValue
}

/** The addresses of a record's header and data. */
interface LogRecord {
  readonly header: number
  readonly buffer: number
  /** The iovec array for writev that covers the header and the data. */
  readonly parts: number
  readonly length: ProgramValue
}

/**
 * Copies the streams to the log until all of them are closed. Without a log, the data is discarded.
 * If `exits` is given, a signalfd for SIGCHLD, copying also ends when the main process has exited and
 * its output has been read.
 */
export function writeLog(
  program: ProgramBuilder,
  sources: readonly ProgramValue[],
  {
    log,
    pid,
    exits,
  }: {
    readonly log: LogPlan | undefined
    readonly pid: ProgramValue
    readonly exits?: ProgramValue | undefined
  },
): void {
  const file = { file: program.variable(-1), size: program.variable() }
  if (log !== undefined) openLog(program, file)
  const [again, done, rotate] = [program.label(), program.label(), program.label()]
  const waiting = program.space((sources.length + 1) * 8)
  const left = program.variable(sources.length)
  const buffer = program.space(readBytes)
  const header = program.space(headerBytes)
  const parts = program.words([header, headerBytes, buffer, 0])
  const record = { header, buffer, parts, length: { address: parts + 24 } }
  sources.forEach((source, index) => {
    // A struct pollfd has the descriptor in its lower half and the requested events in its upper
    // half.
    program.subtract(source, -(POLLIN * 2 ** 32), { to: waiting + index * 8 })
  })
  if (exits === undefined) {
    program.place(again)
    program.call('ppoll', [waiting, sources.length, 0, 0, 8], { onError: again })
  } else pollUntilExit(program, { waiting, count: sources.length, pid, exits }, { again, done })
  sources.forEach((source, index) => {
    const [next, end, cut, whole] = labels(program)
    const found = program.variable()
    program.load4(waiting + index * 8 + 4, { to: found })
    // The loaded 32-bit word holds the `events` and `revents` fields of the pollfd. If the word
    // equals POLLIN, `revents` is 0, which means that no data has arrived. If the whole word is 0,
    // the stream has been closed.
    program.subtract(found, POLLIN, { onZero: next, onError: next })
    const { length } = record
    program.call('read', [source, buffer, readBytes], { to: length, onError: end, onZero: end })
    if (log !== undefined) {
      const on = { next, cut, whole, rotate }
      writeRecord(program, { ...file, ...record, stream: index + 1, bytesMax: log.bytesMax }, on)
    }
    program.jump(next)
    program.place(end)
    program.subtract(0xffff_ffff, 0, { to: waiting + index * 8 })
    program.call('close', [source], { onError: 'ignore' })
    program.subtract(left, 1, { to: left, onZero: done })
    program.place(next)
  })
  program.jump(again)
  program.place(rotate)
  if (log !== undefined) rotateLog(program, file, { filesMax: log.filesMax, pid })
  program.jump(again)
  program.place(done)
}

/**
 * The number of reads after the main process has exited. It is enough to empty the largest pipe, and
 * keeps a surviving process that writes continuously from delaying the exit.
 */
const lastReadsMax = Math.ceil((1024 * 1024) / readBytes) + 1
const signalInfoBytes = 128

/**
 * Places `again` and waits for output. Once the main process has exited, the wait no longer blocks,
 * and the program jumps to `done` if there is no output. `waiting` has room for one more pollfd.
 */
function pollUntilExit(
  program: ProgramBuilder,
  {
    waiting,
    count,
    pid,
    exits,
  }: {
    readonly waiting: number
    readonly count: number
    readonly pid: ProgramValue
    readonly exits: ProgramValue
  },
  { again, done }: Readonly<Record<'again' | 'done', Label>>,
): void {
  const [running, ready] = [program.label(), program.label()]
  const [found, readsLeft] = [program.variable(), program.variable(lastReadsMax)]
  const end = program.space(siginfoBytes)
  program.subtract(exits, -(POLLIN * 2 ** 32), { to: waiting + count * 8 })
  program.place(again)
  program.load4(end, { onZero: running })
  program.subtract(readsLeft, 1, { to: readsLeft, onZero: done })
  const noWait = program.words([0, 0])
  program.call('ppoll', [waiting, count, noWait, 0, 8], { onError: again, onZero: done })
  program.jump(ready)
  program.place(running)
  program.call('ppoll', [waiting, count + 1, 0, 0, 8], { onError: again })
  program.load4(waiting + count * 8 + 4, { to: found })
  program.subtract(found, POLLIN, { onZero: ready })
  program.call('read', [exits, program.space(signalInfoBytes), signalInfoBytes], { onError: again })
  // A stopped process causes SIGCHLD too. waitid then leaves the first field of `end` at 0.
  program.call('waitid', [P_PID, pid, end, WEXITED | WNOHANG | WNOWAIT, 0], { onError: 'ignore' })
  program.place(ready)
}

function labels(program: ProgramBuilder): readonly [Label, Label, Label, Label] {
  return [program.label(), program.label(), program.label(), program.label()]
}

function openLog(program: ProgramBuilder, { file, size }: LogFile): void {
  const path = program.text(launchFiles.log)
  const flags = O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC
  program.callPath('openat', [AT_FDCWD, path, flags, 0o640], { to: file, onError: 'ignore' })
  program.call('lseek', [file, 0, SEEK_END], { to: size, onError: 'ignore' })
}

/**
 * Writes one log record. If only part of the record is written, the file is truncated to remove
 * that part.
 */
function writeRecord(
  program: ProgramBuilder,
  record: LogFile & LogRecord & { readonly stream: number; readonly bytesMax: number },
  on: Readonly<Record<'next' | 'cut' | 'whole' | 'rotate', Label>>,
): void {
  const { file, size, header, length } = record
  storeTime(program, header)
  program.subtract(length, -(record.stream * 2 ** 32), { to: header + 16 })
  const written = program.variable()
  program.call('writev', [file, record.parts, 2], { to: written, onError: on.cut })
  const missing = program.variable()
  program.subtract(written, length, { to: missing })
  program.subtract(missing, headerBytes, { onZero: on.whole })
  program.place(on.cut)
  program.call('ftruncate', [file, size], { onError: 'ignore' })
  program.jump(on.next)
  program.place(on.whole)
  const negative = program.variable()
  program.subtract(0, written, { to: negative })
  program.subtract(size, negative, { to: size })
  program.subtract(record.bytesMax, size, { onError: on.rotate })
}

function rotateLog(
  program: ProgramBuilder,
  log: LogFile,
  { filesMax, pid }: { readonly filesMax: number; readonly pid: ProgramValue },
): void {
  if (filesMax > 1) awaitReader(program, { oldest: logName(filesMax - 1), pid })
  for (let number = filesMax - 1; number >= 1; number--) {
    const from = program.text(logName(number - 1))
    const paths = [AT_FDCWD, from, AT_FDCWD, program.text(logName(number))]
    program.callPath('renameat', paths, { onError: 'ignore' })
  }
  program.call('close', [log.file], { onError: 'ignore' })
  if (filesMax === 1) {
    program.callPath('unlinkat', [AT_FDCWD, program.text(launchFiles.log), 0], {
      onError: 'ignore',
    })
  }
  openLog(program, log)
}

/** Waits while a reader has the file locked and the container's main process is running. */
function awaitReader(
  program: ProgramBuilder,
  { oldest, pid }: { readonly oldest: string; readonly pid: ProgramValue },
): void {
  const [again, held, free, none] = [
    program.label(),
    program.label(),
    program.label(),
    program.label(),
  ]
  const file = program.variable()
  const end = program.space(siginfoBytes)
  program.callPath('openat', [AT_FDCWD, program.text(oldest), O_CLOEXEC, 0], {
    to: file,
    onError: none,
  })
  program.place(again)
  program.call('flock', [file, LOCK_EX | LOCK_NB], { onError: held })
  program.jump(free)
  program.place(held)
  program.call('nanosleep', [program.words([0, readerWaitNs]), 0], { onError: 'ignore' })
  const how = WEXITED | WNOHANG | WNOWAIT
  program.call('waitid', [P_PID, pid, end, how, 0], { onError: free })
  // The first field of siginfo is the signal number. waitid leaves it at 0 while the container's
  // main process is running.
  program.load4(end, { onZero: again })
  program.place(free)
  program.call('close', [file], { onError: 'ignore' })
  program.place(none)
}

/** Stores the current time as seconds and nanoseconds, eight bytes each. */
export function storeTime(program: ProgramBuilder, address: number): void {
  program.call('clock_gettime', [0, address])
}
