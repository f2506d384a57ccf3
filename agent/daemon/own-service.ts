// Finds out which init system runs the agent, and what that system is doing.

import { readFile, rename, writeFile } from 'node:fs/promises'
import { existsSync, readFileSync } from '../../net/linux/kernel-files.ts'
import { ignoreAbsent } from '../base/async-files.ts'
import { existsSync as existsAtStartup } from '../base/startup-files.ts'
import { hasSystemd, systemctl } from '../base/systemd.ts'
import { renewedUnit, unitName, unitPath } from './service-unit.ts'

export type ScriptInit = 'sysvinit' | 'OpenRC'

export const scriptName = 'skep'
export const scriptPath = `/etc/init.d/${scriptName}`
export const pidPath = `/run/${scriptName}.pid`
export const enabler = '/usr/sbin/update-rc.d'
const reloadMsMax = 90_000

let hasScripts: boolean | undefined

/**
 * Detects sysvinit or OpenRC. Returns undefined for any other init system, and inside a container.
 */
export function scriptInit(): ScriptInit | undefined {
  if (existsSync('/run/openrc')) return 'OpenRC'
  hasScripts ??= existsAtStartup('/etc/init.d/rc') && existsAtStartup(enabler)
  return hasScripts && readFileSync('/proc/1/comm', 'utf8') === 'init\n' ? 'sysvinit' : undefined
}

/** Returns the kind of init system, for `agent doctor`. */
export function initKind(): 'systemd' | 'scripts' | 'none' {
  if (hasSystemd()) return 'systemd'
  return scriptInit() === undefined ? 'none' : 'scripts'
}

/** Returns the service's process ID, or 0 if the service has no process yet. */
export function scriptPid(): number {
  return existsSync(pidPath) ? Number(readFileSync(pidPath, 'utf8')) || 0 : 0
}

/** Returns the command that starts the service again if its loop has ended. */
export function scriptRestartCommand(init: ScriptInit): readonly string[] {
  // OpenRC still regards the service as started.
  const start = init === 'OpenRC' ? `rc-service ${scriptName} restart` : `${scriptPath} start`
  return ['/bin/sh', '-c', `[ -e ${pidPath} ] || ${start}`]
}

/** Reports whether the process belongs to the systemd service. */
export function isUnit(pid: number | 'self'): boolean {
  return hasSystemd() && readFileSync(`/proc/${pid}/cgroup`, 'utf8').includes(`/${unitName}`)
}

/** Reports whether this process belongs to the service that `agent init` installs. */
export function isBootService(): boolean {
  return isUnit('self') || scriptPid() === process.pid
}

/**
 * Returns the name and the Restart= setting of the systemd service whose main process is this
 * process. The service may be one that the user wrote.
 */
export async function ownUnit(): Promise<
  { readonly name: string; readonly restart: string } | undefined
> {
  if (!hasSystemd()) return undefined
  const groups = readFileSync('/proc/self/cgroup', 'utf8')
  const name = /^(?:0:|\d+:name=systemd):.*\/([^/\n]+\.service)(?:\/|$)/m.exec(groups)?.[1]
  if (name === undefined) return undefined
  const { output } = await systemctl(['show', '--property=MainPID,Restart', name])
  const read = (key: string) => new RegExp(`^${key}=(.*)$`, 'm').exec(output)?.[1]
  return Number(read('MainPID')) === process.pid
    ? { name, restart: read('Restart') ?? 'no' }
    : undefined
}

/** Reports whether systemd is shutting down or rebooting the machine. */
export async function isMachineStopping(): Promise<boolean> {
  // The exit code is 1 for every state except "running".
  return hasSystemd() && (await systemctl(['is-system-running'])).output.trim() === 'stopping'
}

/**
 * Updates a unit written by an earlier release, if this process runs under that unit. Reports
 * whether the unit was changed. Throws if systemctl fails or the file cannot be written.
 */
export async function renewUnit(): Promise<boolean> {
  if (!isUnit('self')) return false
  const text = renewedUnit((await readFile(unitPath, 'utf8').catch(ignoreAbsent)) ?? '')
  if (text === undefined) return false
  // A partial file would keep the agent from starting at boot.
  await writeFile(`${unitPath}.new`, text, { mode: 0o644, flush: true })
  await rename(`${unitPath}.new`, unitPath)
  const { failure } = await systemctl(['daemon-reload'], reloadMsMax)
  if (failure !== undefined) throw new Error(`systemctl daemon-reload ${failure}`)
  return true
}

/**
 * Returns the path of the stop marker. If this file exists when the daemon stops, the daemon stops
 * its containers first.
 */
export function stopMarkOf(socketPath: string): string {
  return `${socketPath}.stop`
}
