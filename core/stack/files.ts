// Plans the changes to a stack's secrets and configs. Their contents are immutable, so each content is
// a version with a name of its own. A host name uses the version that was written last.

import { equal } from '../base/equal.ts'
import { memoized } from '../base/maps.ts'
import { shellWord } from '../base/shell-word.ts'
import { hostSecretsOf } from '../object/domains/host-labels.ts'
import { hostAuthLabel } from '../object/domains/host-middleware.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isNodeSecretName, nodeSecretLabel } from '../object/node-secrets.ts'
import { versionLabel } from '../object/secret.ts'
import type { ServiceSpec } from '../object/service.ts'
import { belongsTo } from '../object/stack.ts'
import {
  type Intent,
  isBackward,
  type RevisionFile,
  type StackContent,
} from '../object/stack-revision.ts'
import { backupTargetLabel } from '../object/volume/storage-labels.ts'
import { effectiveLabels } from '../spec/protections.ts'
import { restoredSecrets, restoredSecretText } from '../spec/rollback-warnings.ts'
import type { RunningService, StackState } from './state.ts'
import type { PlanRefusal, PlanStep, ServiceStep } from './steps.ts'

/** Returns the name under which the versions of a secret or config are found. */
export function familyOf({ kind, name, labels }: RevisionFile): string {
  return `${kind} ${labels[versionLabel] ?? name}`
}

/** Maps each family to the version that was written last. */
const newestOf = memoized(
  (files: readonly RevisionFile[]): ReadonlyMap<string, RevisionFile> =>
    new Map(files.map((file) => [familyOf(file), file])),
)

export function planFiles(
  state: StackState,
  content: StackContent,
  intent: Intent,
): readonly PlanStep[] {
  const stored = new Map(state.files.map((file) => [file.id, file]))
  const newest = newestOf(state.files)
  // Only a user may bring back the passwords that a revision has replaced.
  const guards = [...(intent === 'return' ? state.services.values() : [])].flatMap(
    ({ spec }) => hostSecretsOf(spec.labels)[hostAuthLabel] ?? [],
  )
  // A rollback keeps the targets of the running backups.
  const running = isBackward(intent) ? [...state.services.values()].map(({ spec }) => spec) : []
  const ofSites = isBackward(intent) ? replacedSiteFiles(state, content).kept : []
  const kept = new Set([...targetsOf(state.files, running), ...ofSites].map(familyOf))
  return content.files.flatMap((file): readonly PlanStep[] => {
    if (kept.has(familyOf(file))) return []
    const labels = stored.get(file.id)?.labels
    if (labels === undefined && isBackward(intent)) return []
    if (guards.some((name) => familyOf(file) === `secret ${name}`)) return []
    const isNewest = file.kind === 'config' || newest.get(familyOf(file))?.id === file.id
    return isNewest && equal(labels, file.labels) ? [] : [{ type: 'file', file }]
  })
}

/** Names the sites' secrets that the files no longer define. No service lists them, so a deployment does not remove them. */
export function formerSiteWarnings(
  { stack, files }: StackState,
  content: StackContent,
): readonly string[] {
  // An upload gets the name of its family only when its deployment is applied.
  const listed = new Set(content.files.flatMap((file) => [familyOf(file), file.id]))
  const specs = content.services.flatMap(({ spec, isUnlisted }) => (isUnlisted ? [] : spec))
  const names = siteFiles(stack, files, specs)
    .filter(({ labels }) => labels[namespaceLabel] === stack)
    .filter((file) => !listed.has(familyOf(file)) && !listed.has(file.id))
    .map(({ name }) => shellWord(name))
  return names.length === 0
    ? []
    : [
        `The files no longer define the secrets of some sites, but a node with such a site's label still gets its secret. To remove them, run "agent secret rm ${names.join(' ')}".`,
      ]
}

/** Says what a rollback does to the passwords of host names, if they have changed since. */
export function passwordWarnings(
  { files }: StackState,
  content: StackContent,
  intent: Intent,
): readonly string[] {
  const names = content.services.flatMap(
    ({ spec }) => hostSecretsOf(spec.labels)[hostAuthLabel] ?? [],
  )
  return [...new Set(names)].flatMap((name) => {
    const isVersion = (file: RevisionFile): boolean => familyOf(file) === `secret ${name}`
    const wanted = content.files.find(isVersion)
    if (wanted === undefined || wanted.id === files.findLast(isVersion)?.id) return []
    if (intent === 'return')
      return `The passwords in secret ${name} stay those of the failed revision.`
    return files.some(({ id }) => id === wanted.id)
      ? `The passwords in secret ${name} return to those of this revision.`
      : `The passwords in secret ${name} stay as they are, because their version ${wanted.name} has been removed.`
  })
}

/**
 * Finds the values of sites that have been replaced since the content. A value that a good revision has deployed
 * is kept in a rollback, because its predecessor may have been stolen. A value that has come only with a failed
 * or unproven release may be the fault, or may not suit the old version, so its predecessor is restored.
 */
function replacedSiteFiles(
  { stack, files, provenFileIds }: StackState,
  content: StackContent,
): Readonly<Record<'kept' | 'restored', readonly RevisionFile[]>> {
  const specs = content.services.map(({ spec }) => spec)
  const { kept = [], restored = [] } = Object.groupBy(
    siteFiles(stack, content.files, specs),
    (file) => {
      const { id } = newestOf(files).get(familyOf(file)) ?? file
      if (id === file.id) return 'current'
      const isStored = files.some((each) => each.id === file.id)
      return provenFileIds?.has(id) || !isStored ? 'kept' : 'restored'
    },
  )
  return { kept, restored }
}

export function keptSiteWarnings(state: StackState, content: StackContent): readonly string[] {
  return replacedSiteFiles(state, content).kept.map(
    (file) =>
      `The ${familyOf(file)} keeps its newer value, because the earlier one may have been stolen. To restore the earlier value, put it into the secret's file, and run "agent stack deploy".`,
  )
}

/** Names the secrets whose contents a rollback changes for running services. */
export function secretWarnings(
  state: StackState,
  content: StackContent,
  steps: readonly ServiceStep[],
): readonly string[] {
  const ofSites = replacedSiteFiles(state, content).restored.map(familyOf)
  const families = new Map(state.files.map((file) => [file.id, familyOf(file)]))
  const changes = steps
    .flatMap(({ before, wanted }) => (before ? restoredSecrets(before.spec, wanted.spec) : []))
    .map(({ secretId, secretName }) => families.get(secretId) ?? `secret ${secretName}`)
  return [...new Set([...changes, ...ofSites])].map(restoredSecretText)
}

/** Refuses the services whose secrets or configs no longer exist. */
export function lostFiles(
  { files }: StackState,
  steps: readonly ServiceStep[],
): readonly PlanRefusal[] {
  const ids = new Set(files.map(({ id }) => id))
  return steps.flatMap(({ wanted: { spec } }) =>
    mountedFiles(spec)
      .filter(({ id }) => !ids.has(id))
      .map(({ kind, name }) => ({
        service: spec.name,
        place: [`${kind}s`],
        message: `its ${kind} ${name} has been removed; deploy that version's files again`,
      })),
  )
}

export function mountedFiles({ task }: ServiceSpec): readonly Omit<RevisionFile, 'labels'>[] {
  const { secrets = [], configs = [] } = task.container
  return [
    ...secrets.map(({ secretId: id, secretName: name }) => ({ kind: 'secret', id, name }) as const),
    ...configs.map(({ configId: id, configName: name }) => ({ kind: 'config', id, name }) as const),
  ]
}

/**
 * Returns the versions that the content supersedes, unless one of the specs mounts them. The versions
 * in `kept` also stay if a spec uses their name for a host name or a site.
 */
export function obsoleteFiles(
  { stack, files }: StackState,
  content: StackContent,
  {
    specs,
    kept,
  }: { readonly specs: readonly ServiceSpec[]; readonly kept: readonly RevisionFile[] },
): readonly RevisionFile[] {
  const ids = new Set(files.map(({ id }) => id))
  const families = new Set(content.files.filter(({ id }) => ids.has(id)).map(familyOf))
  const ofHosts = new Set(
    specs.flatMap(({ labels }) =>
      Object.values(hostSecretsOf(labels)).map((name) => `secret ${name}`),
    ),
  )
  const used = [
    ...content.files,
    ...specs.flatMap(mountedFiles),
    // An earlier target may have the only usable backups, and its secret the only copy of their password.
    ...targetsOf(files, specs),
    ...kept.filter((file) => ofHosts.has(familyOf(file))),
    ...siteFiles(stack, kept, specs),
  ]
  const usedIds = new Set(used.map(({ id }) => id))
  return files.filter(
    (file) =>
      file.labels[namespaceLabel] === stack &&
      families.has(familyOf(file)) &&
      !usedIds.has(file.id),
  )
}

/** Returns the secrets among which the specs choose by a node's labels. */
function siteFiles(
  stack: string,
  files: readonly RevisionFile[],
  specs: readonly ServiceSpec[],
): readonly RevisionFile[] {
  const users = specs.map(effectiveLabels).filter((labels) => labels[nodeSecretLabel])
  return files.filter(
    // The name of a later version may have been shortened.
    (file) => users.some((labels) => isNodeSecretName(labels, familyOf(file), `secret ${stack}_`)),
  )
}

/** Returns the secrets that the specs name as their backup targets. */
function targetsOf(
  files: readonly RevisionFile[],
  specs: readonly ServiceSpec[],
): readonly RevisionFile[] {
  const names = new Set(specs.map((spec) => effectiveLabels(spec)[backupTargetLabel]))
  return files.filter(({ kind, name }) => kind === 'secret' && names.has(name))
}

/** Returns the versions of the stack's secrets that the services' host names and sites use. */
export function secretsOfLabels(
  { stack, files }: StackState,
  services: readonly RunningService[],
): readonly RevisionFile[] {
  const newest = newestOf(files)
  const names = services.flatMap(({ spec }) => Object.values(hostSecretsOf(spec.labels)))
  const specs = services.map(({ spec }) => spec)
  const used = [
    ...names.flatMap((name) => newest.get(`secret ${name}`) ?? []),
    ...siteFiles(stack, [...newest.values()], specs),
  ]
  return [...new Set(used)].filter((file) => belongsTo(file, stack))
}
