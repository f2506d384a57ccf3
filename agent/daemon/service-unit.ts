// Generates, installs and removes the agent's systemd unit.

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import {
  closeSync,
  existsSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname } from 'node:path'
import { sha256 } from '../../net/secure/crypto.ts'
import { makeDirectory } from '../base/directories.ts'

export const unitName = 'skep.service'
const unitPath = `/etc/systemd/system/${unitName}`
const newPath = `${unitPath}.new`
/**
 * The unit from the Debian package (scripts/build/deb.ts), which runs the daemon without flags. A
 * unit in /etc overrides it.
 */
const packagedPath = `/usr/lib/systemd/system/${unitName}`
/** The file in which the unit records an abnormal end of the agent (see crash-record.ts). */
export const unitResultPath = '/run/skep.result'
/**
 * The timeout for querying systemd's state. It must exceed 5 s, because a slow machine can take
 * that long during shutdown. It must stay below 30 s, which is the timeout of systemd's watchdog.
 */
const stateMsMax = 15_000
/** The directory in which `systemctl enable` links the unit. */
const wantsPath = `${dirname(unitPath)}/multi-user.target.wants`

/**
 * The daemon's environment. A single malloc arena saves 3 MB in an idle agent (21 MB instead of 24
 * MB), because per-thread arenas retain freed memory.
 */
export const daemonEnvironment = { MALLOC_ARENA_MAX: '1' } as const

/**
 * The SHA-256 digests of the systemd units that earlier releases wrote. The ExecStart line is not
 * included in the digest.
 */
const formerDigests: readonly string[] = [
  '98512f8168ca0d175fcea7fa90bc9cb76ac76a934e09f713ff5091ac2ef86f1c',
  'df31610317ab954cf252d7b29a24b4ea7fa744472086e7321ea54fd83782b09a',
]

/** Returns the text of the unit. `command` is the daemon's complete command line. */
export function unitText(command: readonly string[]): string {
  return unitWith(`ExecStart=${command.map(quote).join(' ')}`)
}

/**
 * Converts a systemd unit from an earlier release to the current version, and keeps the unit's
 * command line. Returns undefined if the unit is current or the user has edited it.
 */
export function renewedUnit(text: string): string | undefined {
  const start = /^ExecStart=.*$/m.exec(text)?.[0]
  if (start === undefined) return undefined
  const digest = Buffer.from(sha256(Buffer.from(text.replace(start, '')))).toString('hex')
  return formerDigests.includes(digest) ? unitWith(start) : undefined
}

/** Derives the ExecReload line, which runs `agent restart` for the same executable and socket. */
function reloadLine(start: string): string {
  const words: readonly string[] =
    start.slice('ExecStart='.length).match(/"(?:[^"\\]|\\.)*"|\S+/g) ?? []
  const program = words.slice(0, Math.max(1, words.indexOf('daemon')))
  const socket = words.filter(
    (word, at) => /^"?--socket(=|$)/.test(word) || words[at - 1] === '--socket',
  )
  return `ExecReload=${[...program, 'restart', ...socket].join(' ')}`
}

function unitWith(start: string): string {
  const environment = Object.entries(daemonEnvironment).map(
    (pair) => `Environment=${pair.join('=')}`,
  )
  return `[Unit]
Description=Skep, container orchestrator for small clusters
# During a shutdown, these units stop after the agent has stopped the containers.
After=network-online.target remote-fs.target docker.service
Wants=network-online.target

[Service]
${start}
${reloadLine(start)}
# The next run of the agent reports an abnormal end in "agent status".
ExecStopPost=-/bin/sh -c '[ $$SERVICE_RESULT = success ] || echo $$SERVICE_RESULT $$EXIT_STATUS >${unitResultPath}'
${environment.join('\n')}
Restart=always
RestartSec=1
# This limit applies to the startup. The running agent shortens it, usually to 30 s.
WatchdogSec=300
# Containers keep running without the agent, which adopts them when it starts again.
KillMode=process
# Only during a shutdown, the agent stops the containers and waits for their grace periods.
TimeoutStopSec=90
# Heartbeats take priority over other services such as udev, which is busy while containers start.
CPUWeight=1000
LimitNOFILE=1048576
# Containers inherit this limit, and have their own limit on the number of processes.
LimitNPROC=infinity
# The agent's memory holds the cluster's keys, and a core dump would write them to the disk.
LimitCORE=0
TasksMax=infinity
# Delegation keeps the service running if the OOM killer ends one of its other processes (OOMPolicy).
Delegate=yes
# The OOM killer chooses containers, which have their own score, before the agent.
OOMScoreAdjust=-500

[Install]
WantedBy=multi-user.target
`
}

/** Quotes an argument for systemd, which splits at spaces and expands % and $. */
function quote(word: string): string {
  const escaped = word.replaceAll('%', '%%').replaceAll('$', '$$$$')
  return /[\s"'\\]/.test(escaped) ? `"${escaped.replace(/["\\]/g, '\\$&')}"` : escaped
}

/** Reports whether systemd is the running init system (see sd_booted(3)). */
export function hasSystemd(): boolean {
  return existsSync('/run/systemd/system')
}

/**
 * Reports whether systemd is shutting down or rebooting the machine. It is always false under other
 * init systems.
 */
export function isMachineStopping(): boolean {
  if (!hasSystemd()) return false
  // Ignore the exit code, which is 1 for every state except "running".
  const { stdout } = spawnSync('systemctl', ['is-system-running'], { timeout: stateMsMax })
  return String(stdout).trim() === 'stopping'
}

/**
 * Writes, enables and starts the unit, and syncs it so that it survives a power failure. Throws if
 * systemctl fails.
 */
export function installUnit(command: readonly string[]): void {
  provideUnit(command)
  // `systemctl enable` also reloads all units. A separate `daemon-reload` is omitted, because each
  // reload takes a long time on a slow machine.
  systemctl('enable', '--now', unitName)
  syncUnit()
}

/**
 * Writes the unit and enables it for the next boot. It works without a running systemd, as in a
 * chroot. Returns false if systemd is not the installed init system.
 */
export function enableUnit(command: readonly string[]): boolean {
  if (!['/usr/lib', '/lib'].some((lib) => existsSync(`${lib}/systemd/systemd`))) return false
  mkdirSync(wantsPath, { recursive: true })
  const path = provideUnit(command)
  rmSync(`${wantsPath}/${unitName}`, { force: true })
  symlinkSync(path, `${wantsPath}/${unitName}`)
  syncUnit()
  return true
}

/** Writes the unit unless the packaged unit is the same, and returns the path of the unit in use. */
function provideUnit(command: readonly string[]): string {
  const text = unitText(command)
  const isPackaged = existsSync(packagedPath) && readFileSync(packagedPath, 'utf8') === text
  if (isPackaged && !existsSync(unitPath)) return packagedPath
  writeUnit(text)
  return unitPath
}

function syncUnit(): void {
  for (const directory of [dirname(unitPath), wantsPath]) {
    const fd = openSync(directory, 'r')
    fsyncSync(fd)
    closeSync(fd)
  }
}

/** Reports whether the process belongs to the systemd service. */
export function isUnit(pid: number | 'self'): boolean {
  return hasSystemd() && readFileSync(`/proc/${pid}/cgroup`, 'utf8').includes(`/${unitName}`)
}

/**
 * Returns the name and the Restart= setting of the systemd service whose main process is this
 * process. The service may be one that the user wrote.
 */
export function ownUnit(): { readonly name: string; readonly restart: string } | undefined {
  if (!hasSystemd()) return undefined
  const groups = readFileSync('/proc/self/cgroup', 'utf8')
  const name = /^(?:0:|\d+:name=systemd):.*\/([^/\n]+\.service)(?:\/|$)/m.exec(groups)?.[1]
  if (name === undefined) return undefined
  const words = ['show', '--property=MainPID,Restart', name]
  const { stdout } = spawnSync('systemctl', words, { timeout: stateMsMax })
  const read = (key: string) => new RegExp(`^${key}=(.*)$`, 'm').exec(String(stdout))?.[1]
  return Number(read('MainPID')) === process.pid
    ? { name, restart: read('Restart') ?? 'no' }
    : undefined
}

/** Returns the service's main process ID, or 0 if it is not running. */
export function unitPid(): number {
  const words = ['show', '--property=MainPID', '--value', unitName]
  return Number(execFileSync('systemctl', words, { encoding: 'utf8' }))
}

/**
 * Stops the service until it is started manually or at the next boot. Throws if systemctl fails.
 */
export function stopUnit(): void {
  systemctl('stop', unitName)
}

/**
 * Updates a unit written by an earlier release, if this process runs under that unit. Reports
 * whether the unit was changed. Throws if systemctl fails or the file cannot be written.
 */
export function renewUnit(): boolean {
  if (!hasSystemd() || !existsSync(unitPath)) return false
  if (!isUnit('self')) return false
  const text = renewedUnit(readFileSync(unitPath, 'utf8'))
  if (text === undefined) return false
  writeUnit(text)
  systemctl('daemon-reload')
  return true
}

/**
 * Replaces the unit atomically, because a partial file would keep the agent from starting at boot.
 */
function writeUnit(text: string): void {
  writeFileSync(newPath, text, { mode: 0o644, flush: true })
  renameSync(newPath, unitPath)
}

/** Stops, disables and removes the unit. Reports whether the unit existed. */
export function removeUnit(): boolean {
  if (![unitPath, packagedPath].some((path) => existsSync(path))) return false
  if (hasSystemd()) systemctl('disable', '--no-reload', '--now', unitName)
  for (const path of [unitPath, newPath, unitResultPath]) rmSync(path, { force: true })
  if (hasSystemd()) systemctl('daemon-reload')
  return true
}

/**
 * Starts the daemon detached from this terminal, with its output appended to `logPath`. Returns the
 * process ID.
 */
export function startInBackground(command: readonly string[], logPath: string): number {
  makeDirectory({ path: dirname(logPath), flag: 'state-dir', mode: 0o700 })
  const log = openSync(logPath, 'a', 0o600)
  const [program = '', ...args] = command
  const env = { ...process.env, ...daemonEnvironment }
  const child = spawn(program, args, { detached: true, stdio: ['ignore', log, log], env })
  child.unref()
  return child.pid ?? 0
}

function systemctl(...args: readonly string[]): void {
  execFileSync('systemctl', args, { stdio: ['ignore', 'ignore', 'pipe'] })
}
