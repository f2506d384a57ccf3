// Implements `agent upgrade`, which starts, steers or shows an upgrade of the cluster's agents.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { parseDuration } from '../../../core/base/time.ts'
import { absolutePath } from '../../../core/compose/resolve.ts'
import { toWindows } from '../../../core/compose/windows-paths.ts'
import { manualProcedure } from '../../../core/control/upgrade/upgrade-plan.ts'
import type { AgentFile } from '../../../core/object/agent-file.ts'
import { downgradeWarnings } from '../../../core/object/upgrade.ts'
import type { UpgradeProgress } from '../../../core/status/upgrade-progress.ts'
import { formatBytes, formatNames } from '../../../core/status/wording.ts'
import type { OpenAgentFile } from '../../upgrade/files/identify.ts'
import type { NodeJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import type { FlagValues } from '../flags/flags.ts'
import { type WarningsJson, writeLine, writeWarning, writeWarnings } from '../messages.ts'
import { nodeReference } from '../nodes/node-reference.ts'
import { firstNodes, hostnameOf } from './first-nodes.ts'
import { followFirstNodes, followUpgrade, writeProgress } from './upgrade-output.ts'

type Action = 'show' | 'start' | 'resume' | 'rollback' | 'cancel'

/** For each action, how the user selects it, and the flags that it accepts besides the output flags. */
const actions: Readonly<
  Record<Action, { readonly words: string; readonly flags: readonly string[] }>
> = {
  show: { words: 'without a file', flags: [] },
  start: { words: 'with a file', flags: ['allow-downgrade', 'detach', 'monitor', 'node', 'now'] },
  resume: {
    words: 'with --resume or --skip',
    flags: ['resume', 'skip', 'detach', 'monitor', 'now'],
  },
  rollback: { words: 'with --rollback', flags: ['rollback', 'detach', 'monitor', 'now'] },
  cancel: { words: 'with --cancel', flags: ['cancel', 'detach'] },
}

export async function upgrade(context: CommandContext): Promise<number> {
  const { api, args, flags, io } = context
  const action = actionOf(args, flags)
  if (action === 'show') {
    writeProgress(context, await supported(api.get<UpgradeProgress>('/skep/upgrade')))
    return 0
  }
  const ids = (name: string): Promise<string[]> =>
    Promise.all(flags.all(name).map((node) => nodeReference(api, node)))
  const request = {
    Nodes: await ids('node'),
    Skip: await ids('skip'),
    AllowDowngrade: flags.isOn('allow-downgrade'),
    ...(flags.isOn('now') && { Now: true }),
    ...(flags.isSet('monitor') && { Monitor: parseDuration(flags.text('monitor')) }),
  }
  const files = action === 'start' ? await upload(context, request) : []
  const body = { ...request, Files: files.map(fileJson) }
  const isForAll = action === 'start' && request.Nodes.length === 0
  const isInterrupted =
    isForAll && (await upgradeFirstNodes(context, files, body)) === 'interrupted'
  const progress = await supported(
    api.post<UpgradeProgress & WarningsJson>(`/skep/upgrade/${action}`, { body }),
  )
  // A manager of version 0.4.0 sends no warnings.
  const { Warnings = downgradeWarnings(action === 'cancel' ? [] : progress.Nodes, true) } = progress
  writeWarnings(io, { Warnings })
  if (isInterrupted) return 130
  if (!flags.isOn('detach')) return await followUpgrade(context, progress, action === 'cancel')
  if (!flags.isOn('quiet')) writeProgress(context, progress)
  return 0
}

function actionOf(args: readonly string[], flags: FlagValues): Action {
  const isResumed = flags.isOn('resume') || flags.isSet('skip')
  const chosen = (['rollback', 'cancel'] as const).find((name) => flags.isOn(name))
  const action = args.length > 0 ? 'start' : (chosen ?? (isResumed ? 'resume' : 'show'))
  const { words, flags: accepted } = actions[action]
  const stray = flags
    .given()
    .filter(({ name }) => Object.values(actions).some((each) => each.flags.includes(name)))
    .find(({ name, kind }) => !accepted.includes(name) && (kind !== 'bool' || flags.isOn(name)))
  if (stray === undefined) return action
  throw exitError(`--${stray.name} cannot be used ${words}; see "agent upgrade --help"`, 1)
}

/**
 * Replaces a leader that has no batches. Throws if a node fails. In every other case, including Ctrl-C,
 * the caller starts the upgrade of all nodes, which takes over a running trial.
 */
async function upgradeFirstNodes(
  context: CommandContext,
  files: readonly AgentFile[],
  request: object,
): Promise<'ended' | 'interrupted'> {
  const { api, flags, io } = context
  const nodes = firstNodes(await api.get<NodeJson[]>('/nodes'), files)
  if (nodes.length === 0) return 'ended'
  const problem = "The leader's version upgrades only one node at a time"
  if (flags.isOn('detach')) {
    writeWarning(io, `${problem}. To upgrade in batches, run the command again without --detach.`)
    return 'ended'
  }
  const body = { ...request, Nodes: nodes.map(({ ID }) => ID) }
  const progress = await api
    .post<UpgradeProgress>('/skep/upgrade/start', { body })
    .catch((error: unknown) => {
      // The leader refuses a file that matches none of these nodes.
      if (!(error instanceof CodedError)) throw error
      writeWarning(io, `${problem}. To upgrade in batches, first upgrade the managers with --node.`)
    })
  if (progress === undefined) return 'ended'
  const heading = `${problem}, so ${formatNames(nodes.map(hostnameOf))} go first. The other nodes follow in batches.`
  return await followFirstNodes(context, progress, heading)
}

/** Checks all files before it uploads any of them. */
async function upload(context: CommandContext, request: object): Promise<readonly AgentFile[]> {
  const { api, args, flags, io } = context
  const { openAgentFile } = await import('../../upgrade/files/identify.ts')
  const { uploadAgentFile } = await import('../client/agent-upload.ts')
  const opened: OpenAgentFile[] = []
  try {
    for (const path of args) {
      opened.push(await openAgentFile(toWindows(absolutePath(io.directory, path))))
    }
    const body = { ...request, Files: opened.map(({ file }) => fileJson(file)) }
    await supported(api.post('/skep/upgrade/check', { body }))
    for (const each of opened) {
      const { sentBytes, warnings } = await uploadAgentFile(api, each)
      for (const warning of warnings) writeWarning(io, warning)
      if (flags.isOn('quiet') || flags.isSet('format')) continue
      const { version, commit, platform } = each.file
      writeLine(
        io.stdout,
        `Uploaded version ${version} (commit ${commit}) for ${platform}, ${formatBytes(sentBytes)} sent.`,
      )
    }
    return opened.map(({ file }) => file)
  } finally {
    await Promise.all(opened.map(({ handle }) => handle.close()))
  }
}

function fileJson(file: AgentFile): object {
  return {
    SHA256: file.sha256,
    Size: file.sizeBytes,
    Version: file.version,
    Commit: file.commit,
    CommitSeconds: file.commitSeconds,
    Platform: file.platform,
    StateLevel: file.stateLevel,
  }
}

/** Explains the response of an agent that does not have these routes. */
async function supported<T>(response: Promise<T>): Promise<T> {
  try {
    return await response
  } catch (error) {
    const isUnknown =
      hasCode(error, 'not-found', 'not-supported') && !/\bnode .* not found/.test(error.message)
    if (!isUnknown) throw error
    throw exitError(
      `the agent that this command is connected to is too old for "agent upgrade"; upgrade the managers manually, one at a time: ${manualProcedure}`,
      1,
    )
  }
}
