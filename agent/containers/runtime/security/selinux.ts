// SELinux: the context that confines containers where the host has that security module. Its domain comes with a
// policy module (selinux-policy.ts), which stays on the host over reboots.
//
// To install one, semodule compiles the host's whole policy: minutes on a small board. So it runs beside the agent,
// and only where the kernel does not know this module. Until it is in, containers run as the agent does.
//
// Source: semodule(8); linux/security/selinux.

import { spawn } from 'node:child_process'
import { existsSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { reasonOf } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { hasSelinux, isValidContext } from '../../../../net/linux/selinux.ts'
import { readTextIfAny } from '../../../../net/linux/text-file.ts'
import type { Clock } from '../../../base/clock.ts'
import { writeVolatile } from '../../../base/volatile-file.ts'
import type { ResolvedConfig } from '../container.ts'
import { containerType, moduleName, policyModule } from './selinux-policy.ts'

export interface Selinux {
  /** What the start of a container waits for, 20 s at most: the module is being installed. Undefined: nothing. */
  readonly pending: () => Promise<void> | undefined
  /**
   * The context of a container's processes; undefined: the agent's. `processFd`: it runs, and this is the folder of
   * its first process in /proc. Others get what that has, or they could not signal each other.
   */
  readonly contextOf: (config: SelinuxWish, processFd?: number) => string | undefined
  /** Why containers are not confined, though this host could; undefined: they are, or it could not. */
  readonly lack: (containers: readonly SelinuxContainer[]) => string | undefined
}

type SelinuxWish = Pick<ResolvedConfig, 'capabilityAdd' | 'isLabelDisabled' | 'isPrivileged'>

interface SelinuxContainer {
  readonly config: SelinuxWish & { readonly name: string }
  readonly state: { readonly status: string; readonly pid: number }
}

export interface SelinuxOptions {
  /** Of the runtime. */
  readonly directory: string
  readonly clock: Pick<Clock, 'after' | 'sleep' | 'steadyMs'>
}

/** What a machine has of it. */
export interface PolicyHost {
  readonly isOn: boolean
  readonly procDirectory: string
  readonly isValid: (context: string) => boolean
  readonly findSemodule: () => string | undefined
}

/** semodule names a module after its file. */
const moduleFile = `${moduleName}.cil`
/** From the agent's start on. */
const holdMsMax = 20_000
const semoduleMsMax = 30 * 60_000
/** After a failure: a try may cost minutes of a processor. */
const retryMs = 60 * 60_000
const lockWaitMs = 5_000
const namesMax = 3

function thisHost(): PolicyHost {
  return {
    isOn: hasSelinux(),
    procDirectory: '/proc',
    isValid: isValidContext,
    findSemodule: () => ['/usr/sbin/semodule', '/sbin/semodule'].find((path) => existsSync(path)),
  }
}

/** This machine's. Where the module is not loaded, it is being installed when this returns. */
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
      writeVolatile(join(directory, moduleFile), text)
      await runSemodule(['--install', join(directory, moduleFile)], { host, clock })
      if (!isLoaded()) throw new Error(`the kernel refuses ${withType(own, containerType)}`)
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
      return `SELinux does not confine them, they run as ${type} like the agent: its module ${moduleName} ${why}`
    },
  }
}

/** Those that were started without the module, by this agent or by an earlier one. */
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
  return `SELinux confines those that are older than its module ${moduleName} from their next start on ("agent service update --force SERVICE"): ${names.slice(0, namesMax).join(', ')}${more}`
}

/** Takes the module off this machine, once the runtime's containers have ended. Says so where it stays. */
export async function removeSelinuxModule(
  { directory, clock, say }: SelinuxOptions & { readonly say: (line: string) => void },
  host = thisHost(),
): Promise<void> {
  const { procDirectory } = host
  const isLoaded =
    host.isOn && host.isValid(withType(readContext(`${procDirectory}/self`), containerType))
  // With the file alone, the semodule of an agent that has just ended may be at it.
  const wasTried = existsSync(join(directory, moduleFile)) && host.findSemodule() !== undefined
  if (!isLoaded && !wasTried) return
  const stays = (why: string): void =>
    say(`SELinux module ${moduleName} stays until "semodule --remove ${moduleName}": ${why}`)
  // Without their domain another agent's containers could do nothing any more. A zombie has no command line.
  const pid = readdirSync(procDirectory).find((name) => {
    const path = join(procDirectory, name)
    return isOurs(readContext(path)) && readTextIfAny(`${path}/cmdline`) !== ''
  })
  if (pid !== undefined) return stays(`process ${pid} runs as ${containerType}`)
  say(`Removing SELinux module ${moduleName}; a slow machine takes minutes for that.`)
  const done = new AbortController()
  try {
    // Only the sleep keeps this process alive meanwhile.
    const alive = clock.sleep(3 * semoduleMsMax, done.signal)
    await Promise.race([runSemodule(['--remove', moduleName], { host, clock }), alive])
  } catch (error) {
    if (isLoaded || !reasonOf(error).includes('No such file')) stays(reasonOf(error))
  } finally {
    done.abort()
  }
}

/** Waits while another program changes the policy. Throws with semodule's words; the policy is then untouched. */
async function runSemodule(
  words: readonly string[],
  { host, clock }: Pick<SelinuxOptions, 'clock'> & { readonly host: PolicyHost },
): Promise<void> {
  const program = host.findSemodule()
  if (program === undefined)
    throw new Error('semodule is missing: install the package policycoreutils')
  const endMs = clock.steadyMs() + semoduleMsMax
  for (;;) {
    const failure = await runOnce(program, words)
    if (failure === undefined) return
    if (!/Could not get .*lock/.test(failure) || clock.steadyMs() >= endMs) throw new Error(failure)
    await passed(clock, lockWaitMs)
  }
}

/** Undefined when it has done that; else why not. An agent that ends neither waits for it nor ends it halfway. */
function runOnce(program: string, words: readonly string[]): Promise<string | undefined> {
  const signal = AbortSignal.timeout(semoduleMsMax)
  const child = spawn(program, words, { stdio: ['ignore', 'ignore', 'pipe'], signal })
  return new Promise((resolve) => {
    child.on('error', ({ message }) => {
      resolve(signal.aborted ? `semodule was ended after ${semoduleMsMax / 1000} s` : message)
    })
    let text = ''
    child.stderr.on('data', (bytes) => {
      text += bytes
    })
    child.on('close', (code, killer) => {
      const said = text.trim().replace(/\s+/g, ' ')
      resolve(
        code === 0 ? undefined : `semodule ended with ${code ?? killer}${said && `: ${said}`}`,
      )
    })
    child.unref()
    if ('unref' in child.stderr && typeof child.stderr.unref === 'function') child.stderr.unref()
  })
}

/** A sleep that does not keep the process alive. */
function passed(clock: Pick<Clock, 'after'>, ms: number): Promise<void> {
  return new Promise((resolve) => clock.after(ms, resolve))
}

/** Who was given the right to mount, or to load modules, could do so with earlier agents, and can with Docker. */
function isExempt({ capabilityAdd, isPrivileged, isLabelDisabled }: SelinuxWish): boolean {
  const isTrusted = capabilityAdd.some((name) => /^(CAP_)?(ALL|SYS_ADMIN|SYS_MODULE)$/i.test(name))
  return isPrivileged || isTrusted || isLabelDisabled === true
}

/** USER:ROLE:TYPE:LEVEL of a process; '' where it is gone. */
function readContext(processDirectory: string): string {
  return readTextIfAny(`${processDirectory}/attr/current`).replaceAll('\0', '').trim()
}

/** User and role stay, for policies let few domains change them. */
function withType(context: string, type: string): string {
  return context.split(':').toSpliced(2, 1, type).join(':')
}

function isOurs(context: string): boolean {
  return context.split(':')[2] === containerType
}
