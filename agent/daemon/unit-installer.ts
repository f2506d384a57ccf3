// Installs, starts and removes the agent's systemd unit, on behalf of CLI commands.

import { execFileSync, spawn } from 'node:child_process'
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
import { dirname, resolve } from 'node:path'
import { defaultStateDirectory } from '../base/daemon-flags.ts'
import { hasSystemd } from '../base/systemd.ts'
import { makeStateDirectory } from '../storage/foreign-files.ts'
import { daemonEnvironment, unitName, unitPath, unitResultPath, unitText } from './service-unit.ts'

const newPath = `${unitPath}.new`
/**
 * The unit from the Debian package (scripts/build/deb.ts), which runs the daemon without flags. A
 * unit in /etc overrides it.
 */
const packagedPath = `/usr/lib/systemd/system/${unitName}`
/** The directory in which `systemctl enable` links the unit. */
const wantsPath = `${dirname(unitPath)}/multi-user.target.wants`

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

/** Returns the service's main process ID, or 0 if it is not running. */
export function unitPid(): number {
  return Number(unitProperty('MainPID'))
}

export function unitServes(stateDirectory: string): boolean {
  if (!hasUnit()) return false
  return resolve(unitFlag('state-dir') ?? defaultStateDirectory) === resolve(stateDirectory)
}

/** Returns the value of a flag in the unit's command line. */
export function unitFlag(name: 'state-dir' | 'socket'): string | undefined {
  // systemd joins the arguments with spaces, and ends the list with " ; ".
  return new RegExp(` --${name}[= ](.*?)(?: --| ; )`).exec(unitProperty('ExecStart'))?.[1]
}

function unitProperty(name: string): string {
  const words = ['show', `--property=${name}`, '--value', unitName]
  return execFileSync('systemctl', words, { encoding: 'utf8' })
}

export function hasUnit(): boolean {
  return [unitPath, packagedPath].some((path) => existsSync(path))
}

/** Throws if systemctl fails. */
export function startUnit(): void {
  systemctl('start', unitName)
}

/**
 * Stops the service until it is started manually or at the next boot. Throws if systemctl fails.
 */
export function stopUnit(): void {
  systemctl('stop', unitName)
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
  if (!hasUnit()) return false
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
  makeStateDirectory(dirname(logPath))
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
