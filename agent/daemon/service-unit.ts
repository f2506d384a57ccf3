// Service unit: how systemd starts the agent, and how the agent puts itself there and away again.

import { execFileSync, spawn, spawnSync } from 'node:child_process'
import {
  closeSync,
  existsSync,
  fsyncSync,
  openSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { dirname } from 'node:path'
import { sha256 } from '../../net/secure/crypto.ts'
import { makeDirectory } from '../base/directories.ts'

export const unitName = 'skep.service'
const unitPath = `/etc/systemd/system/${unitName}`
const newPath = `${unitPath}.new`
/** The Debian package's (scripts/build/deb.ts), for a daemon without flags; one in /etc goes before it. */
const packagedPath = `/usr/lib/systemd/system/${unitName}`
/** A slow machine that ends all its services at once needs over 5 s to say so; the watchdog gives us 30. */
const stateMsMax = 15_000
/** Where `systemctl enable` puts a link to it. */
const wantsPath = `${dirname(unitPath)}/multi-user.target.wants`

/**
 * What the daemon needs in its environment. One heap of malloc for all threads: with one for each, as
 * the C library has it, an idle agent holds 3 MB more (21 and 24 MB), which threads have freed but keep.
 */
export const daemonEnvironment = { MALLOC_ARENA_MAX: '1' } as const

/** Of units that earlier agents have written, without the line of ExecStart. */
const formerDigests: readonly string[] = [
  '98512f8168ca0d175fcea7fa90bc9cb76ac76a934e09f713ff5091ac2ef86f1c',
]

/** The text of the unit. `command` is the daemon's whole command line. */
export function unitText(command: readonly string[]): string {
  return unitWith(`ExecStart=${command.map(quote).join(' ')}`)
}

/**
 * The unit of an earlier agent as this one would write it, for the same command line. Undefined for a present
 * one, and for one that somebody has changed: that is theirs.
 */
export function renewedUnit(text: string): string | undefined {
  const start = /^ExecStart=.*$/m.exec(text)?.[0]
  if (start === undefined) return undefined
  const digest = Buffer.from(sha256(Buffer.from(text.replace(start, '')))).toString('hex')
  return formerDigests.includes(digest) ? unitWith(start) : undefined
}

function unitWith(start: string): string {
  const environment = Object.entries(daemonEnvironment).map(
    (pair) => `Environment=${pair.join('=')}`,
  )
  return `[Unit]
Description=Skep, container orchestrator for small clusters
# When the machine goes down they end after the agent, and so after the containers.
After=network-online.target remote-fs.target docker.service
Wants=network-online.target

[Service]
${start}
${environment.join('\n')}
Restart=always
RestartSec=1
# For its start; once it runs the agent asks for 30 s.
WatchdogSec=300
# Containers outlive the agent: it adopts them when it is back.
KillMode=process
# Only when the machine goes down it ends them, and waits for the grace that each has.
TimeoutStopSec=90
# Heartbeats go before other services, as udev, which has much to do while containers start.
CPUWeight=1000
LimitNOFILE=1048576
# Containers have this one too, and a limit of processes of their own.
LimitNPROC=infinity
# Its memory holds the cluster's keys, and a core dump would write them to the disk.
LimitCORE=0
TasksMax=infinity
# So the service goes on when the kernel kills one of its other processes for memory (OOMPolicy).
Delegate=yes
# When memory runs out the agent goes after the containers, which have a value of their own.
OOMScoreAdjust=-500

[Install]
WantedBy=multi-user.target
`
}

/** systemd splits at spaces and expands % and $. */
function quote(word: string): string {
  const escaped = word.replaceAll('%', '%%').replaceAll('$', '$$$$')
  return /[\s"'\\]/.test(escaped) ? `"${escaped.replace(/["\\]/g, '\\$&')}"` : escaped
}

/** True where systemd is the init that runs (sd_booted(3)). */
export function hasSystemd(): boolean {
  return existsSync('/run/systemd/system')
}

/** True while systemd takes this machine down, for a restart too; false where another init runs. */
export function isMachineStopping(): boolean {
  if (!hasSystemd()) return false
  // It ends with 1 for all states but "running".
  const { stdout } = spawnSync('systemctl', ['is-system-running'], { timeout: stateMsMax })
  return String(stdout).trim() === 'stopping'
}

/** Writes the unit, enables and starts it, also after a loss of power. Throws the error of systemctl. */
export function installUnit(command: readonly string[]): void {
  const text = unitText(command)
  const isPackaged = existsSync(packagedPath) && readFileSync(packagedPath, 'utf8') === text
  if (!isPackaged || existsSync(unitPath)) writeUnit(text)
  systemctl('enable', '--now', unitName) // It has systemd read all units anew, which a slow machine needs long for.
  for (const directory of [dirname(unitPath), wantsPath]) {
    const fd = openSync(directory, 'r')
    fsyncSync(fd)
    closeSync(fd)
  }
}

/** True if this process is the service's. */
export function isUnit(pid: number | 'self'): boolean {
  return hasSystemd() && readFileSync(`/proc/${pid}/cgroup`, 'utf8').includes(`/${unitName}`)
}

/** The service's process; 0 if it has none. */
export function unitPid(): number {
  const words = ['show', '--property=MainPID', '--value', unitName]
  return Number(execFileSync('systemctl', words, { encoding: 'utf8' }))
}

/** Until somebody starts it, or the next boot. Throws the error of systemctl. */
export function stopUnit(): void {
  systemctl('stop', unitName)
}

/**
 * After an upgrade: brings the unit of an earlier agent up to date, if this process is its service. True if it
 * did; what is new holds from then on. Throws the error of systemctl, and of a disk that cannot be written.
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

/** Whole, or as it was: without it nothing would start the agent at the next boot. */
function writeUnit(text: string): void {
  writeFileSync(newPath, text, { mode: 0o644, flush: true })
  renameSync(newPath, unitPath)
}

/** Stops, disables and removes the unit; true if there was one. */
export function removeUnit(): boolean {
  if (![unitPath, packagedPath].some((path) => existsSync(path))) return false
  if (hasSystemd()) systemctl('disable', '--no-reload', '--now', unitName)
  for (const path of [unitPath, newPath]) rmSync(path, { force: true })
  if (hasSystemd()) systemctl('daemon-reload')
  return true
}

/** Starts the daemon in the background, away from this terminal; its log goes to the file. */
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
