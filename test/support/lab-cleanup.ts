// Finds and removes everything that a lab has created on this machine: processes, mounts, cgroups,
// network namespaces and files. All of them carry the lab's label, so no record is needed and a
// later run can clean up after a run that was killed.
//
//   label = skep-inPIDNS-PID-STARTTIME-NUMBER, of the process that opened the lab
//   /run/netns/LABEL-HOST   /sys/fs/cgroup/[CONTROLLER/]LABEL   TMPDIR/LABEL
//
// Cgroups may be shared with other containers on this machine, in which the same pid means a
// different process. A lab is therefore considered stale only from within its own pid namespace.
//
// All functions are synchronous, because they also run while the process exits.

import { spawnSync } from 'node:child_process'
import {
  existsSync,
  readdirSync,
  readFileSync,
  rmdirSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'

const netnsDirectory = '/run/netns'
const cgroupDirectory = '/sys/fs/cgroup'
const labelPattern = /^skep-in(\d+)-(\d+)-(\d+)-\d+/
const killTimeoutMs = 15_000

/**
 * Returns the label for a lab of this process. The start time distinguishes the process from a
 * later one with the same pid.
 */
export function labelOfLab(number: number): string {
  return `skep-in${pidNamespace()}-${process.pid}-${startTime(process.pid)}-${number}`
}

/** Returns the directory in which a lab keeps its files. */
export function directoryOf(label: string): string {
  return join(tmpdir(), label)
}

/** Removes the labs of processes that have exited, and returns their labels. */
export function removeStale(): string[] {
  const labels = new Set<string>()
  for (const name of [...list(netnsDirectory), ...list(tmpdir()), ...cgroupNames()]) {
    const match = labelPattern.exec(name)
    if (match === null || match[1] !== pidNamespace()) continue
    if (startTime(Number(match[2])) !== match[3]) labels.add(match[0])
  }
  return [...labels].filter((label) => {
    try {
      removeAll(label)
      return true
    } catch {
      return false // Another run is removing the same lab. The next run will check again.
    }
  })
}

/**
 * Kills and removes everything that carries the label. Throws an error that lists anything that
 * remains.
 */
export function removeAll(label: string): void {
  killProcesses(label)
  for (const path of mountsUnder(label)) spawnSync('umount', ['--lazy', path])
  for (const path of cgroupsOf(label)) removeCgroup(path)
  for (const name of list(netnsDirectory).filter((entry) => isOf(entry, label))) {
    spawnSync('ip', ['netns', 'delete', name])
  }
  rmSync(directoryOf(label), { recursive: true, force: true, maxRetries: 5, retryDelay: 100 })
  const left = leftovers(label)
  if (left.length > 0) throw new Error(`the lab ${label} left behind: ${left.join(', ')}`)
}

/** Describes everything that currently carries the label. */
export function leftovers(label: string): string[] {
  return [
    ...processesOf(label).map((pid) => `process ${pid} (${commandOf(pid)})`),
    ...mountsUnder(label).map((path) => `mount ${path}`),
    ...cgroupsOf(label).map((path) => `cgroup ${path}`),
    ...list(netnsDirectory)
      .filter((name) => isOf(name, label))
      .map((name) => `network namespace ${name}`),
    ...(existsSync(directoryOf(label)) ? [`directory ${directoryOf(label)}`] : []),
  ]
}

function isOf(name: string, label: string): boolean {
  return name === label || name.startsWith(`${label}-`)
}

/**
 * Kills the lab's processes repeatedly until none is left, because a supervisor may start a new
 * process between two scans.
 */
function killProcesses(label: string): void {
  const deadline = performance.now() + killTimeoutMs
  for (;;) {
    const pids = processesOf(label)
    if (pids.length === 0) return
    if (performance.now() > deadline) {
      const names = pids.map((pid) => `${pid} (${commandOf(pid)})`)
      throw new Error(`processes of ${label} survived SIGKILL: ${names.join(', ')}`)
    }
    thawAll(label)
    for (const pid of pids) {
      try {
        process.kill(pid, 'SIGKILL')
      } catch {
        // The process has exited since the scan.
      }
    }
    pause(20)
  }
}

/**
 * Returns the processes that are in the lab's network namespaces or cgroups, or have its directory
 * in their command line.
 */
function processesOf(label: string): number[] {
  const inodes = new Set(
    list(netnsDirectory)
      .filter((name) => isOf(name, label))
      .map((name) => inodeOf(join(netnsDirectory, name))),
  )
  const pids = new Set<number>()
  for (const entry of list('/proc')) {
    const pid = Number(entry)
    if (!Number.isInteger(pid) || pid === process.pid || isZombie(pid)) continue
    const inode = inodeOf(`/proc/${pid}/ns/net`)
    if (inode !== undefined && inodes.has(inode)) pids.add(pid)
    else if (commandOf(pid).includes(`${directoryOf(label)}/`)) pids.add(pid)
  }
  for (const path of cgroupsOf(label)) {
    for (const pid of processesInCgroup(path)) if (!isZombie(pid)) pids.add(pid)
  }
  return [...pids]
}

function mountsUnder(label: string): string[] {
  const directory = directoryOf(label)
  return readFileSync('/proc/self/mountinfo', 'utf8')
    .split('\n')
    .map((line) => line.split(' ')[4] ?? '')
    .filter((path) => path === directory || path.startsWith(`${directory}/`))
    .sort((a, b) => b.length - a.length)
}

/**
 * Returns the root of the cgroup v2 tree, or the root of each controller's tree under cgroup v1.
 */
function cgroupRoots(): string[] {
  const controllers = list(cgroupDirectory)
    .map((name) => join(cgroupDirectory, name))
    .filter((path) => existsSync(join(path, 'cgroup.procs')))
  return [cgroupDirectory, ...controllers]
}

/** Thaws a cgroup and its descendants, because cgroup v1 does not let a frozen process be killed. */
export function thawAll(cgroup: string): void {
  const path = join(cgroupDirectory, 'freezer', cgroup)
  const statePath = join(path, 'freezer.state')
  if (read(statePath).startsWith('FR')) writeFileSync(statePath, 'THAWED')
  for (const child of subdirectories(path)) thawAll(join(cgroup, basename(child)))
}

function cgroupNames(): string[] {
  return cgroupRoots().flatMap(list)
}

function cgroupsOf(label: string): string[] {
  const found = cgroupRoots().flatMap((root) =>
    list(root)
      .filter((name) => isOf(name, label))
      .map((name) => join(root, name)),
  )
  // A controller mounted under two names (cpu, cpuacct) shows the same tree twice.
  return [...new Set(found)]
}

function processesInCgroup(path: string): number[] {
  const here = read(join(path, 'cgroup.procs')).split('\n').filter(Boolean).map(Number)
  return [...here, ...subdirectories(path).flatMap(processesInCgroup)].filter((pid) => pid > 0)
}

function removeCgroup(path: string): void {
  for (const child of subdirectories(path)) removeCgroup(child)
  // The kernel needs a moment after the last process has gone.
  for (let attempt = 0; attempt < 50; attempt++) {
    try {
      rmdirSync(path)
      return
    } catch (error) {
      if (!existsSync(path)) return
      if (attempt === 49) throw error
      pause(20)
    }
  }
}

function subdirectories(path: string): string[] {
  try {
    return readdirSync(path, { withFileTypes: true })
      .filter((entry) => entry.isDirectory())
      .map((entry) => join(path, entry.name))
  } catch {
    return []
  }
}

function pidNamespace(): string {
  return String(inodeOf('/proc/self/ns/pid') ?? 0)
}

/** Returns field 22 of /proc/PID/stat, or '' if the process does not exist. */
function startTime(pid: number): string {
  const stat = read(`/proc/${pid}/stat`)
  return stat.slice(stat.lastIndexOf(')') + 2).split(' ')[19] ?? ''
}

function isZombie(pid: number): boolean {
  const stat = read(`/proc/${pid}/stat`)
  const state = stat.slice(stat.lastIndexOf(')') + 2)[0]
  return state === undefined || state === 'Z' || state === 'X'
}

function commandOf(pid: number): string {
  return read(`/proc/${pid}/cmdline`).replaceAll('\0', ' ').trim()
}

function inodeOf(path: string): number | undefined {
  try {
    return statSync(path).ino
  } catch {
    return undefined
  }
}

function list(path: string): string[] {
  try {
    return readdirSync(path)
  } catch {
    return []
  }
}

function read(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}

function pause(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)
}
