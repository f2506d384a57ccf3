// Loads the AppArmor profile that confines containers. Without this profile, a program in a
// container would get the profile that the host defines for the program's path. For example,
// mosquitto would get the host's mosquitto profile and be unable to read its own files.
//
// Like Docker's profile, this profile denies only two things: mounting, and writing to the parts of
// /proc and /sys that belong to the host. The kernel keeps the profile until a reboot or until the
// profile is unloaded.
//
// See apparmor.d(5), apparmor_parser(8) and linux/security/apparmor.

import { spawn } from 'node:child_process'
import { reasonOf } from '../../../../core/base/error.ts'
import type { Log } from '../../../../core/base/log-record.ts'
import { readTextIfAny } from '../../../../net/linux/kernel-files.ts'
import { exists } from '../../../base/async-files.ts'
import type { Clock } from '../../../base/clock.ts'
import { existsSync } from '../../../base/startup-files.ts'
import type { ResolvedConfig } from '../container.ts'
import type { ProcessProfile } from '../launcher/process-program.ts'

const defaultProfile = 'skep-default'
/** Some users request Docker's default profile by name. They get `defaultProfile` instead. */
const dockersProfile = 'docker-default'

export interface AppArmor {
  /** Resolves when the default profile is loaded or has failed to load. Call it before `profileOf`. */
  readonly prepare: () => Promise<void>
  /**
   * Returns the AppArmor profile for a container's process, or undefined if there is none. As in
   * Docker, a named profile has no effect on a host without AppArmor. For a running
   * container, `processFd` is the /proc directory of its main process. If an older agent started
   * the main process without a profile, exec processes get no profile either. This allows them to
   * send signals to the main process.
   */
  readonly profileOf: (config: AppArmorSettings, processFd?: number) => ProcessProfile | undefined
  /**
   * Returns the reason why containers are unconfined although the host has AppArmor, or undefined
   * if there is no problem.
   */
  readonly lack: () => string | undefined
}

type AppArmorSettings = Pick<ResolvedConfig, 'appArmorProfile' | 'isPrivileged'>

/** The AppArmor support of a machine. */
export interface AppArmorHost {
  readonly isOn: boolean
  /** The subdirectory of /proc/PID that contains the process's profile. */
  readonly attributes: string
  /** The path of the kernel's list of loaded profiles. */
  readonly profilesPath: string
  readonly parser: string | undefined
}

const securityDirectory = '/sys/kernel/security/apparmor'
/**
 * The subdirectories of /proc/PID that can hold a process's AppArmor profile. attr/apparmor exists
 * since Linux 5.8. It is preferred, because the files in attr can belong to another security
 * module.
 */
const attributeDirectories = ['attr/apparmor', 'attr']
/**
 * The AppArmor ABI file that the profile declares. Without this declaration, the meaning of the
 * profile's rules would depend on the kernel version.
 */
const abiFile = '/etc/apparmor.d/abi/3.0'
const parsers = ['/usr/sbin/apparmor_parser', '/sbin/apparmor_parser']
const parserFlags = ['--replace', '--skip-cache']
const parseMsMax = 20_000
/**
 * The delay before retrying a failed load of the profile. Without the delay, every container start
 * and health check would wait for another attempt.
 */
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
 * Opens this machine's AppArmor support and starts loading the profile in the background. Loading
 * takes a second on a single-board computer. A container that starts during that time waits for the
 * profile.
 */
export function openAppArmor(
  { clock, log }: { readonly clock: Pick<Clock, 'steadyMs'>; readonly log: Log },
  { isOn, attributes, profilesPath, parser }: AppArmorHost = thisHost(),
): AppArmor {
  let failure =
    parser === undefined ? 'apparmor_parser is missing; install the package apparmor' : undefined
  let failedAtMs = 0
  /**
   * Whether this process has loaded the profile. An earlier agent may have loaded a different
   * version.
   */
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
  let loading: Promise<void> | undefined
  const prepare = async (): Promise<void> => {
    if (!isOn || parser === undefined || (isFresh && isLoaded())) return
    if (failure !== undefined && clock.steadyMs() - failedAtMs < retryMs) return
    loading ??= load(parser)
      .catch(reasonOf)
      .then(loaded)
      .finally(() => {
        loading = undefined
      })
    await loading
  }
  const isUnconfined = (processFd: number): boolean =>
    readTextIfAny(`/proc/self/fd/${processFd}/${attributes}/current`).startsWith('unconfined')
  void prepare()
  return {
    prepare,
    profileOf: ({ appArmorProfile: asked, isPrivileged }, processFd) => {
      const named = asked === dockersProfile ? defaultProfile : asked
      const name = named ?? (isPrivileged ? 'unconfined' : defaultProfile)
      const isOurs = name === defaultProfile
      if (!isOn || (isOurs && !isFresh)) return undefined
      const isFree = isOurs && processFd !== undefined && isUnconfined(processFd)
      return { name: isFree ? 'unconfined' : name, directory: `/proc/self/${attributes}` }
    },
    lack: () =>
      isOn && failure !== undefined ? `not confined by an AppArmor profile: ${failure}` : undefined,
  }
}

function failureOf(status: number | null, words: string): string | undefined {
  if (status === 0) return undefined
  const end =
    status === null ? `was killed after ${parseMsMax / 1000} seconds` : `exited with code ${status}`
  return words.trim() || `apparmor_parser ${end}`
}

/** Loads the profile. Returns the reason for a failure, or undefined on success. */
async function load(parser: string): Promise<string | undefined> {
  const profile = profileText({ hasAbi: await exists(abiFile) })
  const { promise, resolve: done } = Promise.withResolvers<string | undefined>()
  const child = spawn(parser, parserFlags, {
    stdio: ['pipe', 'ignore', 'pipe'],
    timeout: parseMsMax,
  })
  let text = ''
  child.stderr.on('data', (bytes) => {
    text += bytes
  })
  // A broken pipe is ignored, because the parser's exit status explains the failure better.
  child.stdin.on('error', () => undefined)
  child.on('error', ({ message }) => done(message))
  child.on('close', (code) => {
    // A negative code means that the parser failed to start, which the 'error' handler has already
    // reported.
    if (code === null || code >= 0) done(failureOf(code, text))
  })
  child.stdin.end(profile)
  return await promise
}

function profileText({ hasAbi }: { readonly hasAbi: boolean }): string {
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
