// Confines containers with SELinux on hosts that use it. The container domain is defined by a
// policy module (see selinux-policy.ts), which stays installed across reboots.
//
// To install a module, semodule compiles the host's whole policy, which takes minutes on a
// single-board computer. The installation therefore runs in the background, and only if the module
// is not loaded. Until it has finished, containers run in the agent's context.
//
// See semodule(8) and linux/security/selinux.

import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { reasonOf } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { readdirSync, readTextIfAny } from '../../../../net/linux/kernel-files.ts'
import { hasSelinux, isValidContext } from '../../../../net/linux/selinux.ts'
import { exists, findExisting } from '../../../base/async-files.ts'
import type { Clock } from '../../../base/clock.ts'
import { writeVolatile } from '../../../base/volatile-file.ts'
import type { ResolvedConfig } from '../container.ts'
import { containerType, moduleName, policyModule } from './selinux-policy.ts'

export interface Selinux {
  /**
   * While the module is being installed, returns a promise to await before starting a container.
   * The promise resolves within 20 s. At other times, returns undefined.
   */
  readonly pending: () => Promise<void> | undefined
  /**
   * Returns the context for a container's process, or undefined to keep the agent's context. For a
   * running container, `processFd` is the /proc directory of its main process. Exec processes get
   * the same context as the main process, so that all of them can signal each other.
   */
  readonly contextOf: (config: SelinuxSettings, processFd?: number) => string | undefined
  /**
   * Returns the reason why containers are not confined on a host that has SELinux. Returns
   * undefined if there is no such problem.
   */
  readonly lack: (containers: readonly SelinuxContainer[]) => string | undefined
}

type SelinuxSettings = Pick<ResolvedConfig, 'capabilityAdd' | 'isLabelDisabled' | 'isPrivileged'>

interface SelinuxContainer {
  readonly config: SelinuxSettings & { readonly name: string }
  readonly state: { readonly status: string; readonly pid: number }
}

export interface SelinuxOptions {
  /** The runtime's state directory. */
  readonly directory: string
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'steadyMs'>
}

/** The SELinux facilities of the host operating system. */
export interface PolicyHost {
  readonly isOn: boolean
  readonly procDirectory: string
  readonly isValid: (context: string) => boolean
  readonly findSemodule: () => Promise<string | undefined>
}

/** semodule names a module after its file. */
const moduleFile = `${moduleName}.cil`
/**
 * How long the start of containers may be delayed while the SELinux module is being installed. The
 * time is measured from the agent's startup.
 */
const holdMsMax = 20_000
const semoduleMsMax = 30 * 60_000
/**
 * The delay before retrying a failed installation. It is long, because each attempt may cost
 * minutes of CPU time.
 */
const retryMs = 60 * 60_000
const lockWaitMs = 5_000
const namesMax = 3

function thisHost(): PolicyHost {
  return {
    isOn: hasSelinux(),
    procDirectory: '/proc',
    isValid: isValidContext,
    findSemodule: () => findExisting(['/usr/sbin/semodule', '/sbin/semodule']),
  }
}

/**
 * Sets up SELinux confinement for containers on this host. If Skep's policy module is not loaded,
 * starts installing it in the background.
 */
export function openSelinux(
  { directory, clock, log }: SelinuxOptions & { readonly log: Log },
  host = thisHost(),
): Selinux {
  if (!host.isOn) {
    return { pending: () => undefined, contextOf: () => undefined, lack: () => undefined }
  }
  const own = readContext(`${host.procDirectory}/self`)
  const [, role = '', type = ''] = own.split(':')
  const { text, stamp } = policyModule({ role, type })
  const isLoaded = (): boolean => host.isValid(withType(own, stamp))
  let installing: Promise<void> | undefined
  let failure: { readonly text: string; readonly atMs: number } | undefined
  const install = async (): Promise<void> => {
    try {
      await writeVolatile(join(directory, moduleFile), text)
      await runSemodule(['--install', join(directory, moduleFile)], { host, clock })
      if (!isLoaded())
        throw new Error(`the kernel rejects the context ${withType(own, containerType)}`)
      failure = undefined
      log('info', 'selinux.installed', { module: moduleName })
    } catch (error) {
      failure = { text: reasonOf(error), atMs: clock.steadyMs() }
      log('warn', 'selinux.not-installed', { error: failure.text })
    }
  }
  const ensure = (): boolean => {
    if (isLoaded()) return true
    if (failure !== undefined && clock.steadyMs() - failure.atMs < retryMs) return false
    installing ??= install().then(() => {
      installing = undefined
    })
    return false
  }
  const first = ensure() ? undefined : Promise.race([installing, passed(clock, holdMsMax)])
  return {
    pending: () => (installing === undefined ? undefined : first),
    contextOf: (config, processFd) => {
      if (isExempt(config)) return undefined
      if (processFd === undefined) return ensure() ? withType(own, containerType) : undefined
      const isConfined = isOurs(readContext(`/proc/self/fd/${processFd}`))
      return isConfined ? withType(own, containerType) : undefined
    },
    lack: (containers) => {
      if (ensure()) return describeEarlier(containers, host)
      const why =
        installing === undefined ? `cannot be installed: ${failure?.text}` : 'is being installed'
      return `not confined by SELinux, and running as ${type} like the agent: the module ${moduleName} ${why}`
    },
  }
}

/**
 * Returns a message about the running containers that were started before Skep's SELinux policy
 * module was installed, if there are any.
 */
function describeEarlier(
  containers: readonly SelinuxContainer[],
  host: PolicyHost,
): string | undefined {
  const names = containers.flatMap(({ config, state }) => {
    if (state.status !== 'running' || isExempt(config)) return []
    const context = readContext(`${host.procDirectory}/${state.pid}`)
    return context === '' || isOurs(context) ? [] : config.name
  })
  if (names.length === 0) return undefined
  const more = names.length > namesMax ? ` and ${names.length - namesMax} more` : ''
  return `containers that started before the SELinux module ${moduleName} was installed are unconfined until they restart ("agent service update --force SERVICE"): ${names.slice(0, namesMax).join(', ')}${more}`
}

/**
 * Removes the SELinux module after the runtime's containers have exited. Prints a message if the
 * module must remain installed.
 */
export async function removeSelinuxModule(
  { directory, clock, say }: SelinuxOptions & { readonly say: (line: string) => void },
  host = thisHost(),
): Promise<void> {
  const { procDirectory } = host
  const isLoaded =
    host.isOn && host.isValid(withType(readContext(`${procDirectory}/self`), containerType))
  // If the module file exists but the module is not loaded, the agent has tried to install the
  // module. That agent has just exited, but its semodule process may still be running.
  const wasTried =
    (await exists(join(directory, moduleFile))) && (await host.findSemodule()) !== undefined
  if (!isLoaded && !wasTried) return
  const stays = (why: string): void =>
    say(
      `The SELinux module ${moduleName} was not removed: ${why}. Remove it later with "semodule --remove ${moduleName}".`,
    )
  // Look for processes that still run in the containers' SELinux domain. They belong to another
  // agent's containers, which would break if the module were removed. Zombie processes, which have
  // an empty command line, are ignored.
  const pid = readdirSync(procDirectory).find((name) => {
    const path = join(procDirectory, name)
    return isOurs(readContext(path)) && readTextIfAny(`${path}/cmdline`) !== ''
  })
  if (pid !== undefined) return stays(`process ${pid} runs as ${containerType}`)
  say(`Removing SELinux module ${moduleName}. This can take several minutes on a slow machine.`)
  const done = new AbortController()
  try {
    // The pending timer keeps Node from exiting while semodule runs.
    const alive = clock.sleep(3 * semoduleMsMax, done.signal)
    await Promise.race([runSemodule(['--remove', moduleName], { host, clock }), alive])
  } catch (error) {
    if (isLoaded || !reasonOf(error).includes('No such file')) stays(reasonOf(error))
  } finally {
    done.abort()
  }
}

/**
 * Runs semodule, retrying while another program holds the policy lock. On failure, throws
 * semodule's message and leaves the policy unchanged.
 */
async function runSemodule(
  words: readonly string[],
  { host, clock }: Pick<SelinuxOptions, 'clock'> & { readonly host: PolicyHost },
): Promise<void> {
  const program = await host.findSemodule()
  if (program === undefined)
    throw new Error('semodule is missing; install the package policycoreutils')
  const endMs = clock.steadyMs() + semoduleMsMax
  for (;;) {
    const failure = await runOnce(program, words)
    if (failure === undefined) return
    if (!/Could not get .*lock/.test(failure) || clock.steadyMs() >= endMs) throw new Error(failure)
    await passed(clock, lockWaitMs)
  }
}

/**
 * Runs semodule once. Returns the reason for a failure, or undefined on success. If the agent
 * exits, semodule continues on its own.
 */
function runOnce(program: string, words: readonly string[]): Promise<string | undefined> {
  const signal = AbortSignal.timeout(semoduleMsMax)
  const child = spawn(program, words, { stdio: ['ignore', 'ignore', 'pipe'], signal })
  return new Promise((resolve) => {
    child.on('error', ({ message }) => {
      resolve(
        signal.aborted ? `semodule was killed after ${semoduleMsMax / 1000} seconds` : message,
      )
    })
    let text = ''
    child.stderr.on('data', (bytes) => {
      text += bytes
    })
    child.on('close', (code, killer) => {
      const said = text.trim().replace(/\s+/g, ' ')
      resolve(
        code === 0 ? undefined : `semodule exited with ${code ?? killer}${said && `: ${said}`}`,
      )
    })
    child.unref()
    if ('unref' in child.stderr && typeof child.stderr.unref === 'function') child.stderr.unref()
  })
}

/** Waits for `ms` milliseconds. The timer does not keep Node from exiting. */
function passed(clock: Pick<Clock, 'after'>, ms: number): Promise<void> {
  return new Promise((resolve) => clock.after(ms, resolve))
}

/**
 * Reports whether a container is exempt from SELinux confinement. The exempt containers include
 * those that have the capability to mount file systems or to load kernel modules. Docker and older
 * agents allow these operations, but Skep's SELinux domain would forbid them.
 */
function isExempt({ capabilityAdd, isPrivileged, isLabelDisabled }: SelinuxSettings): boolean {
  const isTrusted = capabilityAdd.some((name) => /^(CAP_)?(ALL|SYS_ADMIN|SYS_MODULE)$/i.test(name))
  return isPrivileged || isTrusted || isLabelDisabled === true
}

/** Returns a process's context as USER:ROLE:TYPE:LEVEL, or '' if the process has exited. */
function readContext(processDirectory: string): string {
  return readTextIfAny(`${processDirectory}/attr/current`).replaceAll('\0', '').trim()
}

/**
 * Replaces the type in an SELinux context. The user and role are kept, because in most policies
 * only a few domains are allowed to change them.
 */
function withType(context: string, type: string): string {
  return context.split(':').toSpliced(2, 1, type).join(':')
}

function isOurs(context: string): boolean {
  return context.split(':')[2] === containerType
}
