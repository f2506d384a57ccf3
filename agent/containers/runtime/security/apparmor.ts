// AppArmor: the profile that confines containers where the host has that security module. Without one of its own
// a program in a container gets the host's profile for its path: mosquitto that of the host's mosquitto, and
// then it may not read its own files.
//
// The profile allows what Docker's does: all but mounts, and writing to /proc and /sys beyond what is the
// container's own. The kernel keeps it until the next boot, or until somebody takes it away.
//
// Source: apparmor.d(5), apparmor_parser(8); linux/security/apparmor.

import { spawn, spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { CodedError } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { readTextIfAny } from '../../../../net/linux/text-file.ts'
import type { Clock } from '../../../base/clock.ts'
import type { ResolvedConfig } from '../container.ts'
import type { ProcessProfile } from '../launcher/process-program.ts'

export const defaultProfile = 'skep-default'
/** Some ask by name for what they would have anyway. */
const dockersProfile = 'docker-default'

export interface AppArmor {
  /**
   * What a container's processes are confined by; undefined: nothing. Throws failed-precondition for a profile that
   * was asked for by name on a host without AppArmor. `processFd`: it runs, and this is the folder of its first
   * process in /proc. Where an agent without profiles has started that, another in the same container has none
   * either: it could not send it a signal.
   */
  readonly profileOf: (config: AppArmorWish, processFd?: number) => ProcessProfile | undefined
  /** Why containers are not confined, though this host could; undefined: they are, or it could not. */
  readonly lack: () => string | undefined
}

type AppArmorWish = Pick<ResolvedConfig, 'appArmorProfile' | 'isPrivileged'>

/** What a machine has of it. */
export interface AppArmorHost {
  readonly isOn: boolean
  /** In the folder of a process in /proc: where its profile is named. */
  readonly attributes: string
  /** The kernel's list of those that are loaded. */
  readonly profilesPath: string
  readonly parser: string | undefined
}

const securityDirectory = '/sys/kernel/security/apparmor'
/** Since Linux 5.8 beside the older one, which other security modules may hold. */
const attributeDirectories = ['attr/apparmor', 'attr']
/** Without it rules mean what the newest kernel makes of them. */
const abiFile = '/etc/apparmor.d/abi/3.0'
const parsers = ['/usr/sbin/apparmor_parser', '/sbin/apparmor_parser']
const parserFlags = ['--replace', '--skip-cache']
/** The agent may stand still for so long; its watchdog allows 30 s. */
const parseMsMax = 20_000
/** After a failure: each start and each health check would try again, and wait for that. */
const retryMs = 60_000

function thisHost(): AppArmorHost {
  const enabled = '/sys/module/apparmor/parameters/enabled'
  return {
    isOn: existsSync(securityDirectory) && readTextIfAny(enabled).startsWith('Y'),
    attributes: attributeDirectories.find((path) => existsSync(`/proc/self/${path}`)) ?? '',
    profilesPath: `${securityDirectory}/profiles`,
    parser: parsers.find((path) => existsSync(path)),
  }
}

/**
 * This machine's. Its profile is being loaded when this returns: a small board takes a second for that, in which
 * its agent has other things to do. A container that comes sooner waits.
 */
export function openAppArmor(
  { clock, log }: { readonly clock: Pick<Clock, 'steadyMs'>; readonly log: Log },
  { isOn, attributes, profilesPath, parser }: AppArmorHost = thisHost(),
): AppArmor {
  let failure =
    parser === undefined ? 'apparmor_parser is missing: install the package apparmor' : undefined
  let failedAtMs = 0
  /** Once in each process: an earlier agent may have loaded another text. */
  let isFresh = false
  const loaded = (result: string | undefined): void => {
    if (result !== undefined && result !== failure) {
      log('warn', 'apparmor.not-loaded', { error: result })
    }
    failure = result
    failedAtMs = clock.steadyMs()
    isFresh = result === undefined
  }
  const isLoaded = (): boolean => readTextIfAny(profilesPath).includes(`${defaultProfile} (`)
  const ensure = (): boolean => {
    if (parser === undefined) return false
    if (isFresh && isLoaded()) return true
    if (failure === undefined || clock.steadyMs() - failedAtMs >= retryMs) loaded(load(parser))
    return isFresh
  }
  const isUnconfined = (processFd: number): boolean =>
    readTextIfAny(`/proc/self/fd/${processFd}/${attributes}/current`).startsWith('unconfined')
  if (isOn && parser !== undefined) startLoading(parser, loaded)
  return {
    profileOf: ({ appArmorProfile: asked, isPrivileged }, processFd) => {
      const named = asked === dockersProfile ? defaultProfile : asked
      const name = named ?? (isPrivileged ? 'unconfined' : defaultProfile)
      const isOurs = name === defaultProfile
      if (!isOn && !isOurs && name !== 'unconfined') throw notHere(name)
      if (!isOn || (isOurs && !ensure())) return undefined
      const isFree = isOurs && processFd !== undefined && isUnconfined(processFd)
      return { name: isFree ? 'unconfined' : name, directory: `/proc/self/${attributes}` }
    },
    lack: () =>
      isOn && failure !== undefined ? `no AppArmor profile confines them: ${failure}` : undefined,
  }
}

function notHere(name: string): CodedError {
  const text = `AppArmor profile ${name}: this host has no AppArmor; leave it out, or place the container on one that has`
  return new CodedError('failed-precondition', text)
}

/** Undefined when it is in the kernel; else why not. */
function load(parser: string): string | undefined {
  const { status, error, stderr } = spawnSync(parser, parserFlags, {
    input: profileText({ hasAbi: existsSync(abiFile) }),
    encoding: 'utf8',
    timeout: parseMsMax,
  })
  return error?.message ?? failureOf(status, stderr)
}

function failureOf(status: number | null, words: string): string | undefined {
  if (status === 0) return undefined
  const end = status === null ? `was ended after ${parseMsMax / 1000} s` : `ended with ${status}`
  return words.trim() || `apparmor_parser ${end}`
}

function startLoading(parser: string, done: (failure: string | undefined) => void): void {
  const child = spawn(parser, parserFlags, {
    stdio: ['pipe', 'ignore', 'pipe'],
    timeout: parseMsMax,
  })
  let text = ''
  child.stderr.on('data', (bytes) => {
    text += bytes
  })
  // A broken pipe explains less than the end of the program, which follows.
  child.stdin.on('error', () => undefined)
  child.on('error', ({ message }) => done(message))
  child.on('close', (code) => {
    // It has not begun: that was told.
    if (code === null || code >= 0) done(failureOf(code, text))
  })
  child.stdin.end(profileText({ hasAbi: existsSync(abiFile) }))
}

export function profileText({ hasAbi }: { readonly hasAbi: boolean }): string {
  return `${hasAbi ? 'abi <abi/3.0>,\n' : ''}
profile ${defaultProfile} flags=(attach_disconnected, mediate_deleted) {
  capability,
  file,
  network,
  umount,
  deny mount,

  # Seccomp refuses them too, but does not see which kind socketcall makes on 32-bit x86.
  deny network alg,
  deny network vsock,

  # The agent and people on the host stop containers; inside of them all may reach each other.
  signal receive peer=unconfined,
  signal peer=${defaultProfile},
  ptrace peer=${defaultProfile},

  # Of /proc only processes, and shared memory in /proc/sys/kernel/shm*.
  deny /proc/* w,
  deny /proc/[^0-9s]*/** w,
  deny /proc/s[^y]*/** w,
  deny /proc/sy[^s]*/** w,
  deny /proc/sys?*/** w,
  deny /proc/sys/[^k]** w,
  deny /proc/sys/k[^e]** w,
  deny /proc/sys/kernel/[^s]** w,
  deny /proc/sys/kernel/s[^h]** w,
  deny /proc/sys/kernel/sh[^m]** w,
  deny /proc/{kcore,sysrq-trigger} rwklx,

  # Of /sys only cgroups.
  deny /sys/[^f]** wklx,
  deny /sys/f[^s]** wklx,
  deny /sys/fs/[^c]** wklx,
  deny /sys/fs/c[^g]** wklx,
  deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** rwklx,
}
`
}
