// The commands that need more than the agent's API, because they act on the local machine. For
// example, they start, check or remove its agent. The commands that only call the API are in
// agent/cli.

import { resolve } from 'node:path'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { systemClock } from '../base/clock.ts'
import type { DaemonConfig } from '../base/config.ts'
import {
  type DaemonFlag,
  daemonFlags,
  defaultSocket,
  defaultStateDirectory,
  isListFlag,
} from '../base/daemon-flags.ts'
import { ApiClient } from '../cli/api.ts'
import { globalFlags, type LocalCommands } from '../cli/cli.ts'
import {
  between,
  type CliCommand,
  type CommandContext,
  exitError,
  isListVerb,
  none,
} from '../cli/command.ts'
import { checkFlagVersions } from '../cli/flag-versions.ts'
import { confirmFlag, listFormatFlag } from '../cli/flags/common-flags.ts'
import { type Flag, type FlagValues, flagValues, parseFlags } from '../cli/flags/flags.ts'
import { parseNodeAddress } from '../cli/flags/swarm.ts'
import { confirm, writeLine, writeWarning } from '../cli/messages.ts'
import { dryRunFlag, initFlags, joinFlags, keyFileFlag } from '../cli/swarm/swarm-flags.ts'
import type { DoctorPlaces } from './doctor.ts'
import type { DaemonFlagValues, EnsureDaemonOptions } from './ensure-daemon.ts'
import { checkHostFlag, requireOwnAgent, selectAgent } from './local-agent.ts'
import { portableCommands } from './portable-commands.ts'

const daemonFlagNames = Object.keys(daemonFlags) as DaemonFlag[]

const daemonFlagRows: readonly Flag[] = daemonFlagNames.map((name) => ({
  name,
  help: daemonFlags[name].help,
  kind: isListFlag(name) ? 'list' : 'string',
}))

/** The daemon flags that `init` accepts in addition to the flags of `swarm init`. */
const hostFlagRows = daemonFlagRows.filter(
  (flag) => !initFlags.some((each) => each.name === flag.name),
)

/** The flags that select one of the agents on this machine. */
const stateFlagRows = daemonFlagRows.filter(({ name }) => name === 'state-dir' || name === 'socket')

const serviceFlag: Flag = {
  name: 'no-service',
  kind: 'bool',
  help: 'Start the agent in the background instead of installing a system service',
}

const daemonCommandRow: CliCommand = {
  type: 'command',
  name: 'daemon',
  usage: '[OPTIONS]',
  short: 'Run the agent in the foreground',
  arguments: none,
  flags: daemonFlagRows,
  run: async (call) => {
    const flags = daemonValues(call.flags)
    checkHostFlag(call, flags)
    const { formatDaemonFlags } = await import('../base/config.ts')
    const { runDaemon } = await import('../daemon/run-daemon.ts')
    return runDaemon(formatDaemonFlags(flags))
  },
}

const initCommandRow: CliCommand = {
  type: 'command',
  name: 'init',
  usage: '[OPTIONS]',
  short: 'Create a cluster on this machine, and start the agent if needed',
  arguments: none,
  flags: [...initFlags, dryRunFlag, ...hostFlagRows, serviceFlag],
  ...startingAgent(async () => {
    const { initRequest, initSwarm, isDryRun } = await import('../cli/swarm/swarm.ts')
    const { acmeRequest } = await import('../cli/swarm/acme.ts')
    return {
      run: initSwarm,
      check: async (call) => {
        if (isDryRun(call)) return
        await acmeRequest(call, { isNewCluster: !call.flags.isOn('force-new-cluster') })
        await initRequest(call)
      },
      needsPort: true,
    }
  }),
}

const joinCommandRow: CliCommand = {
  type: 'command',
  name: 'join',
  usage: '[OPTIONS] TOKEN [HOST:PORT...]',
  short: 'Join this machine to a cluster, and start the agent if needed',
  arguments: { min: 0, max: 8 },
  flags: [
    ...joinFlags,
    {
      name: 'readmit',
      kind: 'bool',
      help: 'Restore trust between this node and its cluster. The node keeps its ID and containers, and a former manager becomes a worker',
    },
    {
      name: 'defer',
      kind: 'bool',
      help: 'Store the request and let the agent retry it until it succeeds, for disk images and cloud-init',
    },
    {
      name: 'no-start',
      kind: 'bool',
      help: 'With --defer, wait for the next boot, for a running machine whose disk will be cloned',
    },
    {
      name: 'token-file',
      kind: 'string',
      help: 'Read the token from this file; with --defer, the file is read again for every attempt',
    },
    ...daemonFlagRows.filter((flag) => !joinFlags.some((each) => each.name === flag.name)),
    serviceFlag,
  ],
  isAgentStarter: true,
  run: (call) => (call.flags.isOn('defer') ? joinLater(call) : joinNow(call)),
}

async function joinNow(call: CommandContext): Promise<number | undefined> {
  if (call.flags.isOn('no-start')) throw exitError('--no-start requires --defer', 1)
  const { joinByToken, joinRequest } = await import('../cli/swarm/swarm.ts')
  const { parseJoinToken } = await import('../../net/secure/join-token.ts')
  const file = call.flags.isSet('token-file')
    ? await (await import('./defer-join.ts')).tokenFromFile(call)
    : undefined
  return startingAgent(async () => ({
    run: (started) => joinByToken(started, file),
    check: async () => void parseJoinToken(joinRequest(call, file).JoinToken),
    // After a timeout, a manager may still process the join request. The agent keeps running so
    // that a retry uses the same node identity, which the manager recognizes.
    isOpen: (error) => hasCode(error, 'timeout', 'unavailable'),
  })).run(call)
}

async function joinLater(call: CommandContext): Promise<undefined> {
  const { deferJoin } = await import('./defer-join.ts')
  return deferJoin(call, {
    flags: startValues(call),
    withAgent: (run) =>
      startingAgent(async () => ({ run, check: async () => undefined, isPatient: true })).run(call),
  })
}

const restoreCommandRow: CliCommand = {
  type: 'command',
  name: 'restore',
  usage: '[OPTIONS] [FILE|BACKUP|ls]',
  short: 'Restore a cluster from a backup, with this machine as its manager',
  arguments: between(0, 1),
  flags: [
    { name: 'force', kind: 'bool', help: "Restore even if the backup's cluster is still running" },
    keyFileFlag,
    {
      name: 'list',
      alias: 'ls',
      kind: 'bool',
      help: 'List the backups in the target, and restore nothing',
    },
    listFormatFlag,
    { name: 'target', kind: 'string', help: 'File that names the backup target to read from' },
    { name: 'verify', kind: 'bool', help: 'Test the backup and its key, and restore nothing' },
    ...daemonFlagRows,
    serviceFlag,
  ],
  isAgentStarter: true,
  run: async (call) => {
    const { args, flags, io } = call
    const source = flags.isSet('target') ? await import('./restore-source.ts') : undefined
    if (source === undefined && (args.length === 0 || flags.isOn('list'))) {
      throw exitError('give the FILE of a backup, or name a backup target with --target FILE', 1)
    }
    if (source !== undefined && (flags.isOn('list') || isListVerb(args[0]))) {
      return await source.listStoredBackups(call)
    }
    if (flags.isSet('format')) throw exitError('--format requires --target and --list', 125)
    const bytes = await (source?.readStoredBackup(call) ?? io.readFile(args[0] ?? ''))
    if (flags.isOn('verify')) return (await import('./verify-backup.ts')).verifyBackup(call, bytes)
    const { restoreSwarm } = await import('../cli/swarm/backup.ts')
    const run: CliCommand['run'] = (started) => restoreSwarm(started, bytes)
    return await startingAgent(async () => ({ run, check: async () => undefined })).run(call)
  },
}

const serviceUnitRow: CliCommand = {
  type: 'command',
  name: 'service-unit',
  usage: '[OPTIONS]',
  short: 'Print a systemd unit that starts the agent',
  arguments: none,
  flags: daemonFlagRows,
  run: async ({ flags, io }) => {
    const { daemonCommand } = await import('./ensure-daemon.ts')
    const { unitText } = await import('../daemon/service-unit.ts')
    io.stdout.write(unitText(daemonCommand(daemonValues(flags))))
    return undefined
  },
}

const uninstallRow: CliCommand = {
  type: 'command',
  name: 'uninstall',
  usage: '[OPTIONS]',
  short: 'Remove the agent, its containers and its state from this machine',
  arguments: none,
  flags: [
    { ...confirmFlag, short: 'f' },
    {
      name: 'remove-volumes',
      kind: 'bool',
      help: 'Also delete named volumes and their data, on a node without Docker',
    },
    ...stateFlagRows,
  ],
  run: async (call) => {
    const flags = await selectedAgentFlags(call)
    await askToUninstall(call)
    const { uninstall } = await import('./uninstall.ts')
    await uninstall({
      flags,
      hasVolumes: call.flags.isOn('remove-volumes'),
      clock: systemClock,
      leave: () => withApi(call, flags, leaveIfMember),
      say: (line) => writeLine(call.io.stdout, line),
    })
    return undefined
  },
}

const stopRow: CliCommand = {
  type: 'command',
  name: 'stop',
  usage: '[OPTIONS]',
  short: 'Stop the agent and its containers on this machine',
  arguments: { ...none, advice: 'To stop a service of a stack, use "agent stack stop SERVICE".' },
  flags: [...stateFlagRows, confirmFlag],
  run: async (call) => {
    await askToStop(call)
    const { parseDaemonConfig, formatDaemonFlags } = await import('../base/config.ts')
    const { stopWithContainers } = await import('../daemon/stop-daemon.ts')
    const { findQuorumWarning } = await import('./manager-advice.ts')
    const flags = await selectedAgentFlags(call)
    const config = parseDaemonConfig(formatDaemonFlags(flags))
    const warning = await withApi(call, flags, ({ api }) => findQuorumWarning(api))
    if (warning !== undefined) writeWarning(call.io, warning)
    await stopWithContainers({
      stateDirectory: config.stateDirectory,
      socketPath: config.socketPath,
      clock: systemClock,
      say: (line) => writeLine(call.io.stdout, line),
    })
    return undefined
  },
}

const startRow: CliCommand = {
  type: 'command',
  name: 'start',
  usage: '[OPTIONS]',
  short: 'Start the stopped agent and its containers on this machine',
  arguments: none,
  flags: stateFlagRows,
  run: async (call) => {
    const { startAgent } = await import('./start.ts')
    const { findUnlockAdvice } = await import('./manager-advice.ts')
    const given = socketValues(call)
    await requireOwnAgent(call, given, { mayMove: false })
    const socket = await startAgent({
      flags: given,
      parse: (words) => {
        const flags = [...daemonFlagRows, ...globalFlags]
        return daemonValues(
          flagValues(flags, parseFlags(words, { flags, isInterspersed: true }).values),
        )
      },
      clock: systemClock,
      say: (line) => writeLine(call.io.stdout, line),
    })
    const advice = await withApi(call, { socket }, ({ api }) => findUnlockAdvice(api))
    if (advice !== undefined) writeLine(call.io.stdout, advice)
    return undefined
  },
}

const restartRow: CliCommand = {
  type: 'command',
  name: 'restart',
  usage: '[OPTIONS]',
  short: 'Restart the agent while its containers keep running and its ports stay open',
  arguments: none,
  flags: stateFlagRows,
  run: async (call) => {
    const { restartAgent } = await import('./restart.ts')
    const given = daemonValues(call.flags)
    // Without flags, the command only calls the API, and works with any address.
    if (Object.keys(given).length === 0) return restartAgent(call, systemClock)
    const flags =
      given['state-dir'] === undefined ? socketValues(call) : await selectedAgentFlags(call)
    return withApi(call, flags, (own) => restartAgent(own, systemClock))
  },
}

const doctorRow: CliCommand = {
  type: 'command',
  name: 'doctor',
  usage: '[OPTIONS]',
  short: 'Check this machine for problems and suggest fixes',
  arguments: none,
  flags: [
    {
      name: 'save',
      kind: 'string',
      help: 'Write a support report to this file (.tar.gz); the report contains no secrets',
    },
    listFormatFlag,
    ...daemonFlagRows.filter(({ name }) =>
      ['state-dir', 'socket', 'listen-addr', 'docker-host'].includes(name),
    ),
  ],
  run: async (call) => {
    const flags = socketValues(call)
    const { parseDaemonConfig, formatDaemonFlags } = await import('../base/config.ts')
    const { runDoctor } = await import('./doctor.ts')
    const config = parseDaemonConfig(formatDaemonFlags(flags))
    return withApi(call, flags, async (own) => runDoctor(own, await placesOf(config)))
  },
}

/**
 * Returns the doctor's findings about an unresponsive agent, or '' if the agent is not on this
 * machine.
 */
async function examineWithoutAgent(call: CommandContext): Promise<string> {
  if (!call.api.host.startsWith('unix://')) return ''
  const { parseDaemonConfig, formatDaemonFlags } = await import('../base/config.ts')
  const { findingsWithoutAgent, formatFindings } = await import('./doctor.ts')
  const config = parseDaemonConfig(
    formatDaemonFlags({ socket: call.api.host.slice('unix://'.length) }),
  )
  const findings = await findingsWithoutAgent(await placesOf(config))
  return findings.length === 0 ? '' : formatFindings(findings)
}

async function placesOf(config: DaemonConfig): Promise<DoctorPlaces> {
  const { parseHostPort } = await import('../base/addresses.ts')
  const { initKind } = await import('../daemon/own-service.ts')
  return {
    stateDirectory: config.stateDirectory,
    agentSocket: config.socketPath,
    dockerSocket: config.engineSocket,
    runtime: config.runtime,
    port: parseHostPort(config.listenAddress).port,
    init: initKind(),
  }
}

/** ssh runs this command on the remote machine for `--host ssh://...`. */
const dialStdioRow: CliCommand = {
  type: 'command',
  name: 'dial-stdio',
  usage: '',
  short: "Proxy the stdio stream to the agent's socket",
  arguments: none,
  flags: [],
  isHidden: true,
  run: async ({ api }) => (await import('./dial-stdio.ts')).dialStdio(api),
}

/** The table of local commands that is passed to `runCli`. */
export const localCommands: LocalCommands = [
  daemonCommandRow,
  initCommandRow,
  joinCommandRow,
  restoreCommandRow,
  serviceUnitRow,
  uninstallRow,
  restartRow,
  startRow,
  stopRow,
  doctorRow,
  ...portableCommands(examineWithoutAgent),
  dialStdioRow,
]

function daemonValues(flags: FlagValues): DaemonFlagValues {
  const textOf = (name: DaemonFlag): string =>
    isListFlag(name) ? flags.all(name).join(',') : flags.text(name)
  const given = daemonFlagNames.filter((name) => flags.isSet(name))
  const values = Object.fromEntries(given.map((name) => [name, textOf(name)]))
  // A boot service and a later `agent start` have other working directories.
  const directory = values['state-dir']
  return directory ? { ...values, 'state-dir': resolve(directory) } : values
}

interface StartingCommand {
  readonly run: CliCommand['run']
  /**
   * Checks for errors that can be detected without an agent. If this function throws, no agent is
   * started.
   */
  readonly check: (call: CommandContext) => Promise<void>
  /**
   * Whether the command fails if the cluster port is in use. A worker can run without that port.
   */
  readonly needsPort?: boolean
  /** Whether the command can wait for an interface that does not have an address yet. */
  readonly isPatient?: boolean
  /**
   * Reports whether the request might still succeed despite this error. If so, the agent is left
   * running so that it remembers the request.
   */
  readonly isOpen?: (error: unknown) => boolean
}

/**
 * Wraps a command so that it first starts the local agent, if necessary, and then uses the agent's
 * API.
 */
function startingAgent(
  load: () => Promise<StartingCommand>,
): Pick<CliCommand, 'isAgentStarter' | 'run'> {
  const run: CliCommand['run'] = async (call) => {
    const {
      checkPort,
      undoEnsureDaemon: dismissDaemon,
      ensureDaemon,
    } = await import('./ensure-daemon.ts')
    const flags = startValues(call)
    const command = await load()
    const check = async (config: DaemonConfig): Promise<void> => {
      await requireOwnAgent(call, flags, { mayMove: true })
      const { ownAddresses } = await import('../daemon/local-address.ts')
      const configured = { listen: config.listenAddress, advertise: config.advertiseAddress }
      const { listenOn } =
        command.isPatient === true
          ? { listenOn: configured.listen }
          : ownAddresses(namedAddresses(call.flags), configured)
      await command.check(call)
      if (command.needsPort === true) await checkPort(listenOn, config)
      await checkMetricsAddress(config)
      const { findPublicMetrics } = await import('../doctor/public-metrics.ts')
      for (const { text, remedy } of findPublicMetrics(config.metricsAddress))
        writeWarning(call.io, `${text}; ${remedy}`)
      const { worstProblem: worstFault } = await import('./doctor.ts')
      const worst = await worstFault(await placesOf(config))
      if (worst !== undefined) writeLine(call.io.stderr, `WARNING: ${worst}`)
      // The new daemon would otherwise begin a stored join before it receives this command.
      const { removeDeferredJoin } = await import('../daemon/deferred-join-file.ts')
      if (await removeDeferredJoin(config.stateDirectory)) {
        writeLine(call.io.stderr, 'The earlier deferred join was cancelled.')
      }
    }
    const options: EnsureDaemonOptions = {
      flags,
      check,
      isServiceWanted: !call.flags.isOn('no-service'),
      clock: systemClock,
      say: (line) => writeLine(call.io.stderr, line),
    }
    const isNew = await ensureDaemon(options)
    return withApi(call, flags, async (started) => {
      try {
        await checkFlagVersions(started.api, started.flags)
        return await command.run(started)
      } catch (error) {
        if (isNew && (await isMember(started.api))) {
          options.say('The agent has started again and is still a member of its previous cluster.')
        } else if (isNew && command.isOpen?.(error) !== true) await dismissDaemon(options)
        throw error
      }
    })
  }
  return { isAgentStarter: true, run }
}

/** Returns the flags for a daemon that the command starts. */
function startValues(call: CommandContext): DaemonFlagValues {
  const given = socketValues(call)
  const listen = given['listen-addr']
  return listen === undefined ? given : { ...given, 'listen-addr': parseNodeAddress(listen) }
}

/**
 * Briefly listens on the metrics address. If that fails, throws the error that the daemon would
 * report.
 */
async function checkMetricsAddress({ metricsAddress }: DaemonConfig): Promise<void> {
  if (metricsAddress === undefined) return
  const { openMetricsServer } = await import('../api/skep/metrics-server.ts')
  await (await openMetricsServer(metricsAddress, () => undefined)).close()
}

/**
 * Returns the --data-path-addr value. The other address flags are already part of the daemon's
 * configuration.
 */
function namedAddresses(flags: FlagValues): { readonly dataPathAddress?: string } {
  return flags.isSet('data-path-addr') ? { dataPathAddress: flags.text('data-path-addr') } : {}
}

/** Calls `run` with a client for the socket in `flags`, which may differ from --host. */
async function withApi<T>(
  call: CommandContext,
  flags: DaemonFlagValues,
  run: (call: CommandContext) => Promise<T>,
): Promise<T> {
  const api = new ApiClient(`unix://${(flags.socket ?? defaultSocket).replace(/^unix:\/\//, '')}`)
  try {
    return await run({ ...call, api })
  } finally {
    api.close()
  }
}

/** Returns the daemon flags of the command line, with the socket at which the command is aimed. */
function socketValues(call: CommandContext): DaemonFlagValues {
  return selectAgent(call, daemonValues(call.flags))
}

/**
 * Works like `socketValues`, but is used by commands that stop an agent. This function also checks
 * that the state directory and the socket belong to the same agent.
 */
async function selectedAgentFlags(call: CommandContext): Promise<DaemonFlagValues> {
  const values = socketValues(call)
  const { socketOfAgent } = await import('../daemon/find-daemon.ts')
  const named = values.socket?.replace(/^unix:\/\//, '')
  const stateDirectory = values['state-dir'] ?? defaultStateDirectory
  const socket = await socketOfAgent(stateDirectory, named, systemClock)
  await requireOwnAgent(call, values, { mayMove: false })
  return socket === defaultSocket ? values : { ...values, socket }
}

/** In the directory of a project, a user of Compose expects `stop` to stop only that project. */
export async function askToStop(call: CommandContext): Promise<void> {
  const { flags, io } = call
  if (flags.isOn('force') || !io.stdin.isTty || !io.stdout.isTty) return
  const project = await (await import('../cli/stacks/project-names.ts')).projectIfAny(call)
  if (project === undefined) return
  const warning = `WARNING! This stops the agent and ALL containers on this machine. To stop only the project in ${project.directory}, run "agent stack stop".`
  if (!(await confirm(io, warning))) throw new CodedError('conflict', 'the agent was not stopped')
}

async function askToUninstall({ flags, io }: CommandContext): Promise<void> {
  if (flags.isOn('force')) return
  if (!io.stdin.isTty) {
    throw new CodedError(
      'invalid-argument',
      'uninstall deletes the containers and the state of this node: use --force to confirm without a terminal',
    )
  }
  const volumes = flags.isOn('remove-volumes')
    ? 'All volumes and their data will be deleted too.'
    : 'Named volumes are kept.'
  const ofCluster =
    'On the last manager, it deletes all services, secrets and configs, so first run "agent backup FILE".'
  io.stdout.write(
    `WARNING! This removes the agent, the containers that it runs and all state from this machine. ${volumes}\n${ofCluster}\nAre you sure you want to continue? [y/N] `,
  )
  if ((await io.stdin.readLine()).trim().toLowerCase() !== 'y') {
    throw new CodedError('conflict', 'not uninstalled')
  }
}

async function isMember(api: ApiClient): Promise<boolean> {
  const info = await api.get<{ readonly Swarm?: { readonly LocalNodeState?: string } }>('/info')
  return (info.Swarm?.LocalNodeState ?? 'inactive') !== 'inactive'
}

async function leaveIfMember({ api }: CommandContext): Promise<void> {
  if (await isMember(api)) await api.post('/swarm/leave', { query: { force: '1' } })
}
