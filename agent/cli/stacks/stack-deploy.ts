// Implements `stack deploy`. The client resolves the files and uploads new secrets and configs. The
// leader then applies the whole revision, so the client may end at any point.

import { type CodedError, hasCode } from '../../../core/base/error.ts'
import { rulesTitles } from '../../../core/compose/rules.ts'
import { restartNote } from '../../../core/compose/service/lifecycle.ts'
import { hostSecretsOf } from '../../../core/object/domains/host-labels.ts'
import { scopedName } from '../../../core/object/stack-names.ts'
import { describeLabel } from '../../../core/spec/label-table.ts'
import { protectionLabels } from '../../../core/spec/protections.ts'
import type { PlanJson } from '../../../core/stack/plan-json.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { warnOfOtherProject } from './project-names.ts'
import type { LoadedFiles } from './resolve/compose-files.ts'
import { copyToNodes } from './resolve/copied-files.ts'
import { convertNetwork } from './resolve/external-networks.ts'
import { forgetPendingImages } from './resolve/manager-images.ts'
import { withUploads } from './resolve/secret-versions.ts'
import { type ResolvedStack, resolveStack } from './resolve/stack-resolve.ts'
import { stackPath } from './stack-list.ts'
import {
  type AppliedJson,
  fetchPlan,
  redactPlan,
  refusalOf,
  writeChanges,
  writePlanWarnings,
} from './stack-plan.ts'
import { changesOf, followDeployment, guardFields, nowField } from './stack-wait.ts'
import { spareUnselected } from './unselected-services.ts'
import { warnOfServiceArgument, withOwnFlags } from './up-flags.ts'

export async function deployStack(typed: CommandContext): Promise<undefined> {
  const context = withOwnFlags(typed)
  const { api, io } = context
  const { resolved, applied } = await submitStack(context, (loaded) =>
    warnOfServiceArgument(typed, loaded),
  )
  const {
    loaded: { stack },
    deployed,
  } = resolved
  writeSteps(io, applied, resolved)
  writePlanWarnings(io, applied)
  const changes = await changesOf(api, { stack, applied, deployed })
  await followDeployment(context, {
    stack,
    revision: applied.Revision,
    changes,
    isPilot: applied.Pilot === true,
  })
  if (applied.Pilot)
    writeLine(
      io.stdout,
      `Revision ${applied.Revision} is a pilot. To end it, run "agent stack promote ${stack}" or "agent stack rollback ${stack}".`,
    )
  return undefined
}

/** Resolves the stack's files, and returns when the cluster has applied them. */
export async function submitStack(
  context: CommandContext,
  onLoaded?: (loaded: LoadedFiles) => void,
): Promise<{ readonly resolved: ResolvedStack; readonly applied: AppliedJson }> {
  const { api, flags, io } = context
  const resolved = await spareUnselected(
    context,
    await resolveStack(context, { isPreview: false, isDeploying: true, onLoaded }),
  )
  const { loaded } = resolved
  const { stack } = loaded
  const { plan, isOlder } = await fetchPlan(context, resolved)
  if (plan.Refusals.length > 0) throw refusalOf(loaded, plan)
  await warnOfOtherProject(context, loaded, [...resolved.deployed.values()])
  warnOfSwitch(io, loaded, plan)
  const note = restartNote(loaded.file, (key) => !resolved.deployed.has(scopedName(stack, key)))
  for (const line of [note, ...activeLabelLines(resolved), ...(plan.Changes ?? [])])
    if (line !== '') writeLine(io.stderr, line)
  const isGuarded = flags.isOn('rollback-on-failure')
  if (isGuarded && isOlder) throw tooOldToGuard()
  await copyToNodes(context, loaded)
  const applied = await withUploads(
    context,
    { files: resolved.files, isStaged: !isOlder },
    async (files) => {
      for (const network of resolved.localNetworks)
        await convertNetwork(context, loaded.file, network)
      const body = { ...resolved.request(files), ...guardFields(context), ...nowField(context) }
      try {
        if (!isOlder) return await api.post<AppliedJson>(stackPath(stack, 'deploy'), { body })
      } catch (error) {
        if (!hasCode(error, 'not-supported')) throw error
      }
      if (isGuarded) throw tooOldToGuard()
      return await (await import('./older-leader.ts')).deployLocally(context, stack, body)
    },
  )
  await forgetPendingImages(api, resolved.pendingImages)
  return { resolved, applied }
}

function tooOldToGuard(): CodedError {
  return exitError(
    'nothing was deployed, because a manager is too old for --rollback-on-failure: upgrade all managers, or omit the flag',
    1,
  )
}

/** Lists the changes of a deployment that switches a deployed stack to the other rules. */
function warnOfSwitch(io: CliIo, { stack, deployed, file }: LoadedFiles, plan: PlanJson): void {
  const { rules = 'swarm' } = file
  if (deployed.stored === undefined || deployed.stored.rules === rules) return
  writeWarning(
    io,
    `Stack ${stack} switches from ${rulesTitles[deployed.stored.rules]} to ${rulesTitles[rules]}, with the following changes. The tasks of a service are replaced if its TaskTemplate changes.`,
  )
  writeChanges(io, io.stderr, redactPlan(plan))
}

/** Names the labels that this deployment moves to a service which does not have these values yet. */
function activeLabelLines({ loaded, deployed }: ResolvedStack): readonly string[] {
  return Object.keys(loaded.file.services).flatMap((key) => {
    const name = scopedName(loaded.stack, key)
    const active = deployed.get(name)?.Spec?.Labels ?? {}
    // The cluster has its own name for the secret that a label names, and the plan warns about a changed protection.
    const secrets = hostSecretsOf(active)
    const isChanged = (label: string, value: string): boolean =>
      !protectionLabels.includes(label) &&
      (label in secrets
        ? active[label]?.split(':')[0] !== value.split(':')[0]
        : active[label] !== value)
    const added = Object.entries(loaded.movedLabels.get(key) ?? {}).filter(
      ([label, value]) => !active[label] || isChanged(label, value),
    )
    const texts = added.map(([label, value]) => describeLabel(label, value))
    return texts.length === 0 ? [] : `Service ${name} now uses ${texts.join(', ')}.`
  })
}

/** Prints Docker's lines. A script for Docker also expects "Updating service" for an unchanged service. */
function writeSteps(io: CliIo, { Steps }: PlanJson, { deployed, loaded }: ResolvedStack): void {
  // A replaced network also restarts the services whose specs stay the same.
  const isRestarting = Steps.some(({ Action }) => Action === 'replace')
  const isDockers = loaded.file.rules !== 'compose' && !io.stdout.isTty
  const lines = Steps.flatMap(({ Action, Kind, Name, Details }) => {
    if (Action === 'keep' && !isRestarting && !isDockers) return []
    if (Action === 'create') return `Creating ${Kind} ${Name}`
    const isVersion = Kind === 'secret' || Kind === 'config'
    if (Action === 'remove') return `Removing ${Kind} ${Name}${isVersion ? ' (old version)' : ''}`
    if (Action === 'move') return Details.map((detail) => `Moving ${detail}`)
    if (Action === 'replace')
      return `Replacing network ${Name} and restarting its tasks (${Details.join(', ')})`
    if (Kind === 'service') return `Updating service ${Name} (id: ${deployed.get(Name)?.ID})`
    return Kind === 'network' ? `Updating network ${Name}` : []
  })
  const unchanged = Steps.filter(({ Action }) => Action === 'keep')
  if (unchanged.length > 0 && !isRestarting) {
    lines.push(`Unchanged services: ${unchanged.map(({ Name }) => Name).join(', ')}`)
  }
  for (const line of lines) writeLine(io.stdout, line)
  const notes = isRestarting
    ? []
    : unchanged.flatMap(({ Name }) => loaded.editNotes?.get(Name) ?? [])
  for (const note of notes) writeLine(io.stderr, note)
}
