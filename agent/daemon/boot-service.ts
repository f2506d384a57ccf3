// Provides one interface to the service that starts the agent at boot, for each supported init
// system.
//
//   systemd                a unit                         unit-installer.ts
//   sysvinit, OpenRC       a script in /etc/init.d        init-script.ts
//   other, or a container  no service; the agent runs in the background until it is stopped

import { hasSystemd } from '../base/systemd.ts'
import {
  callScript,
  hasScript,
  installScript,
  removeScript,
  type ServicePlan,
  scriptServes,
  scriptSocketFlag,
} from './init-script.ts'
import { removeExemption } from './needrestart.ts'
import { isUnit, type ScriptInit, scriptInit, scriptPid } from './own-service.ts'
import { unitName } from './service-unit.ts'
import {
  hasUnit,
  installUnit,
  removeUnit,
  startUnit,
  stopUnit,
  unitFlag,
  unitPid,
  unitServes,
} from './unit-installer.ts'

export interface BootService {
  /** The name of the service, for messages. */
  readonly name: string
  /** The shell command that shows the log. It is absent if the agent logs to its own file. */
  readonly logLine?: string
  /**
   * Installs the service, enables it at boot and starts it. Throws if a command of the init system
   * fails.
   */
  readonly install: (plan: ServicePlan) => void
  readonly isInstalled: () => boolean
  /** Reports whether the service is installed for the agent of this state directory. */
  readonly serves: (stateDirectory: string) => boolean
  /** Returns the value of --socket in the installed service, if it has that flag. */
  readonly socketFlag: () => string | undefined
  /** Throws if a command of the init system fails. */
  readonly start: () => void
  /** Returns the agent's process ID, or 0 if it is not running. */
  readonly pid: () => number
  /** Reports whether the process belongs to the service. */
  readonly owns: (pid: number) => boolean
  /**
   * Stops the service until it is started manually or at the next boot. Throws if a command of the
   * init system fails.
   */
  readonly stop: () => void
}

const unit: BootService = {
  name: unitName,
  logLine: `journalctl -u ${unitName}`,
  install: ({ command }) => installUnit(command),
  isInstalled: hasUnit,
  serves: unitServes,
  socketFlag: () => unitFlag('socket'),
  start: startUnit,
  pid: unitPid,
  owns: isUnit,
  stop: stopUnit,
}

function script(init: ScriptInit): BootService {
  return {
    name: `a service of ${init}`,
    install: (plan) => installScript({ ...plan, init }),
    isInstalled: hasScript,
    serves: scriptServes,
    socketFlag: scriptSocketFlag,
    start: () => callScript(init, 'start'),
    pid: scriptPid,
    owns: (pid) => scriptPid() === pid,
    stop: () => callScript(init, 'stop'),
  }
}

/**
 * Returns the service for the running init system, or undefined if that init system is not
 * supported.
 */
export function bootService(): BootService | undefined {
  if (hasSystemd()) return unit
  const init = scriptInit()
  return init === undefined ? undefined : script(init)
}

/**
 * Stops the agent and removes its service from every supported init system. Reports whether a
 * service existed.
 */
export async function removeBootService(): Promise<boolean> {
  const hadService = [removeUnit(), removeScript()].includes(true)
  await removeExemption()
  return hadService
}
