// Protects the running services that --service leaves out. The plan does not update them, but could
// still reach them through a network, their data or an automatic rollback. The client makes these
// checks, because the manager does not know about the selection.

import { list, record, text } from '../../../core/base/loose-json.ts'
import { nodePath } from '../../../core/compose/service/bind-home.ts'
import { bindUses } from '../../../core/compose/service/bind-uses.ts'
import { wholeFile } from '../../../core/compose/whole-file.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { scopedName, volumeName } from '../../../core/object/stack-names.ts'
import { newFileId } from '../../../core/object/stack-revision.ts'
import { isWithin } from '../../../core/object/volume/task-storage.ts'
import { describeVolume, hostPathsLabel } from '../../../core/object/volume/volume.ts'
import { parseHostPaths } from '../../../core/spec/project-home.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'
import { gainedData, writtenData } from '../../../core/spec/writers.ts'
import type { HistoryJson } from '../../../core/stack/history-json.ts'
import { type PlanJson, parseSentRequest } from '../../../core/stack/plan-json.ts'
import type { NetworkJson } from '../api-json.ts'
import { type CommandContext, exitError, unlessFailing } from '../command.ts'
import { writeWarning } from '../messages.ts'
import type { ResolvedStack } from './resolve/stack-resolve.ts'
import { stackPath } from './stack-list.ts'
import { changesOf, fetchPlan } from './stack-plan.ts'

/** The deployed specs of the services that are left out, by their keys. */
type Unselected = ReadonlyMap<string, ServiceSpec>

/** Returns a deployment that leaves the unselected services alone, or throws if there is none. */
export async function spareUnselected(
  context: CommandContext,
  resolved: ResolvedStack,
): Promise<ResolvedStack> {
  const { stack, file, leftOut } = resolved.loaded
  if (file.whole === undefined) return resolved
  const others: Unselected = new Map(
    leftOut.flatMap((key) => {
      const spec = resolved.deployed.get(scopedName(stack, key))?.Spec
      return spec === undefined ? [] : [[key, parseServiceSpec(spec)] as const]
    }),
  )
  if (others.size === 0) return resolved
  checkMovedData(resolved, others)
  if (context.flags.isOn('rollback-on-failure')) await checkReturn(context, stack, others)
  const kept = await findKeptNetworks(context, resolved, others)
  return {
    ...resolved,
    request: (files) => {
      const body = resolved.request(files)
      const Networks = list(body['Networks']).filter(
        (each) => !kept.has(text(record(each)['Name'])),
      )
      return { ...body, Networks }
    },
  }
}

/**
 * If the files move data from one service to another, a full deployment stops the old writer first.
 * Without the old writer's new spec, the manager would take the two writers for intended sharing.
 */
function checkMovedData(
  { loaded, deployed, files, request }: ResolvedStack,
  others: Unselected,
): void {
  const { stack, projectPaths } = loaded
  const whole = wholeFile(loaded.file)
  const body = request(files.map((file) => ({ ...file, id: file.id || newFileId })))
  const gained = new Set(
    parseSentRequest(body, stack).services.flatMap(({ spec }) => {
      const before = deployed.get(spec.name)?.Spec
      return gainedData(spec, before && parseServiceSpec(before))
    }),
  )
  const usesOf = Map.groupBy(bindUses(whole, projectPaths), ({ key }) => key)
  for (const [key, { volumes = [] }] of Object.entries(whole.services)) {
    const spec = others.get(key)
    if (spec === undefined) continue
    const { paths } = parseHostPaths(spec.labels[hostPathsLabel])
    const declared = [
      ...volumes.map(({ type, source = '' }) =>
        type === 'bind' ? source : volumeName(stack, source, whole.volumes?.[source]),
      ),
      ...volumes.flatMap(
        ({ source = '' }) => whole.volumes?.[source]?.driver_opts?.['device'] ?? [],
      ),
      ...(usesOf.get(key) ?? []).flatMap(({ name }) =>
        name === undefined ? [] : [paths[name] ?? name, nodePath(stack, 'written', name)],
      ),
    ]
    const moved = writtenData(spec.task).find(
      (name) => gained.has(name) && !declared.some((each) => isWithin(name, each)),
    )
    if (moved === undefined) continue
    throw exitError(
      `a second writer could corrupt ${describeVolume(moved)}, because service ${spec.name} uses it until that service is deployed too: add --service ${key}`,
      1,
    )
  }
}

/** A failed deployment returns the whole stack to its last good revision. */
async function checkReturn(
  { api }: CommandContext,
  stack: string,
  others: Unselected,
): Promise<void> {
  const history = await unlessFailing(api.get<HistoryJson>(stackPath(stack, 'history')))
  const good = history?.Revisions.findLast(
    ({ Revision, State }) => State === 'good' && Revision <= history.Current,
  )?.Revision
  if (good === undefined || good === history?.Current) return
  const plan = await api.post<PlanJson>(stackPath(stack, 'rollback'), {
    body: { Revision: good, DryRun: true },
  })
  const changed = new Set(
    changesOf(plan).flatMap(({ Kind, Name }) => (Kind === 'service' ? Name : [])),
  )
  const keys = [...others].flatMap(([key, { name }]) => (changed.has(name) ? key : []))
  if (keys.length === 0) return
  throw exitError(
    `nothing was deployed, because --rollback-on-failure would also return ${keys.join(', ')} to revision ${good}, the last good one: wait until "agent stack history ${stack}" shows the current revision as good, add --service ${keys.join(' --service ')}, or omit --rollback-on-failure`,
    1,
  )
}

/** Warns about the networks whose replacement would restart other services, and returns their names. */
async function findKeptNetworks(
  context: CommandContext,
  resolved: ResolvedStack,
  others: Unselected,
): Promise<ReadonlySet<string>> {
  const { plan } = await fetchPlan(context, resolved)
  const kept = new Set<string>()
  for (const { Name, Details } of plan.Steps.filter(({ Action }) => Action === 'replace')) {
    const { Id } = await context.api.get<NetworkJson>(`/networks/${encodeURIComponent(Name)}`)
    const users = [...others].flatMap(([key, { task }]) =>
      task.networks.some(({ target }) => target === Id) ? key : [],
    )
    if (users.length === 0) continue
    kept.add(Name)
    writeWarning(
      context.io,
      `Network ${Name} is not changed (${Details.join(', ')}), because that would restart ${users.join(', ')}. To apply the change, deploy without --service.`,
    )
  }
  return kept
}
