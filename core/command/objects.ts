// Implements the commands for secrets and configs, which have the same life cycle. Only their
// labels can change after creation, and they cannot be removed while a service refers to them.

import { CodedError } from '../base/error.ts'
import { type ConfigId, makeId, type SecretId } from '../base/id.ts'
import { isAwaitingNodes } from '../control/absence.ts'
import { nodesNeedingSecret } from '../control/node-secrets.ts'
import { trackVolumes } from '../control/volume/volumes.ts'
import { listNodes } from '../object/node.ts'
import {
  type Config,
  encryptedLabel,
  type Secret,
  type SecretSpec,
  versionLabel,
} from '../object/secret.ts'
import { type ServiceSpec, specsInUse } from '../object/service.ts'
import { isServedStore } from '../object/volume/backup-target.ts'
import { backupPolicyOf, backupTargetLabel } from '../object/volume/storage-labels.ts'
import { alertTargetWarnings } from '../spec/alert-target.ts'
import { objectLabelWarnings } from '../spec/ignored-labels.ts'
import { validateConfig, validateSecret, validateSecretChange } from '../spec/validate.ts'
import { targetIn } from '../store/backup-targets.ts'
import type { Draft } from '../store/draft.ts'
import { isInUse, requireCapability } from '../store/level.ts'
import { newTargetWarnings, removedTargetWarnings } from '../store/target-warnings.ts'
import type { View } from '../store/view.ts'
import { checkTemplating } from '../template/expand.ts'
import { checkAlertSecret } from './alerts.ts'
import type { Command, CommandAnswer } from './command.ts'
import type { CommandContext } from './context.ts'
import { refuseDefaultDnsSecret } from './domains/dns-secret.ts'
import { checkAuthSecret } from './domains/host-middleware.ts'
import { hostSecretUsers } from './domains/hosts.ts'
import { checkVersion } from './version.ts'
import { refuseStateBackupTarget } from './volume/state-backup.ts'

type Kind = 'secret' | 'config'

export function createSecret(
  draft: Draft,
  command: Extract<Command, { type: 'secret.create' }>,
  context: CommandContext,
): CommandAnswer {
  const { spec } = command
  validateSecret(spec)
  if (spec.driver !== undefined) {
    throw new CodedError(
      'not-supported',
      `--driver ${spec.driver.name}: secret drivers are not available in this version of the agent; create the secret from a file or standard input`,
      { detail: { path: 'Spec.Driver' } },
    )
  }
  // Without a seed, the command can only come from an older manager, which has not decrypted the data.
  if (spec.labels[encryptedLabel] && draft.cluster()?.ageSeed === undefined) {
    const text = `cannot decrypt secret ${spec.name}: upgrade all managers, then run "agent stack recipient STACK"`
    throw new CodedError('failed-precondition', text)
  }
  checkTemplating(spec)
  checkName(draft, 'secret', spec.name)
  checkAuthSecret(draft, spec)
  checkAlertSecret(draft, spec)
  const secret = draft.put<Secret>({ kind: 'secret', id: makeId<SecretId>(context.random), spec })
  const target = targetIn(secret)
  if (target !== undefined && isServedStore(target)) {
    // Existing volumes are adopted only while the state level is low.
    trackVolumes(draft)
    requireCapability(draft, 'served-stores')
  }
  return { id: secret.id, warnings: [...secretWarnings(spec), ...newTargetWarnings(draft, secret)] }
}

function secretWarnings(spec: SecretSpec): readonly string[] {
  return [...objectLabelWarnings('secret', spec), ...alertTargetWarnings(spec)]
}

export function createConfig(
  draft: Draft,
  command: Extract<Command, { type: 'config.create' }>,
  context: CommandContext,
): CommandAnswer {
  const { spec } = command
  validateConfig(spec)
  checkTemplating(spec)
  checkName(draft, 'config', spec.name)
  const { id } = draft.put<Config>({ kind: 'config', id: makeId<ConfigId>(context.random), spec })
  return { id, warnings: objectLabelWarnings('config', spec) }
}

function checkName(draft: Draft, kind: Kind, name: string): void {
  if (draft.named(kind, name) === undefined) return
  throw new CodedError('already-exists', `${kind} ${name} already exists`)
}

export function updateSecret(
  draft: Draft,
  command: Extract<Command, { type: 'secret.update' }>,
): CommandAnswer {
  const secret = objectOf(draft, 'secret', command.id)
  validateSecretChange('secret', secret.spec, command.spec)
  checkVersion(secret, command.version)
  checkAlertSecret(draft, command.spec)
  // A stack can have several versions of a certificate secret, and this label is used to find the
  // current version. The label must therefore not change while a host name uses the secret.
  const versionOf = secret.spec.labels[versionLabel]
  if (versionOf !== undefined && versionOf !== command.spec.labels[versionLabel]) {
    refuseInUse(secret, hostSecretUsers(draft, secret))
    refuseDefaultDnsSecret(draft, secret)
  }
  draft.put<Secret>({ ...secret, spec: { ...secret.spec, labels: command.spec.labels } })
  return {
    id: secret.id,
    warnings: secretWarnings({ ...secret.spec, labels: command.spec.labels }),
  }
}

export function updateConfig(
  draft: Draft,
  command: Extract<Command, { type: 'config.update' }>,
): CommandAnswer {
  const config = objectOf(draft, 'config', command.id)
  validateSecretChange('config', config.spec, command.spec)
  checkVersion(config, command.version)
  draft.put<Config>({ ...config, spec: { ...config.spec, labels: command.spec.labels } })
  return { id: config.id, warnings: objectLabelWarnings('config', command.spec) }
}

/** Removes a secret. Throws `in-use`, with the names of the services, if any service refers to it. */
export function removeSecret(
  draft: Draft,
  command: Extract<Command, { type: 'secret.remove' }>,
): CommandAnswer {
  return remove(draft, 'secret', command.id)
}

/** Removes a config. Throws `in-use`, with the names of the services, if any service refers to it. */
export function removeConfig(
  draft: Draft,
  command: Extract<Command, { type: 'config.remove' }>,
): CommandAnswer {
  return remove(draft, 'config', command.id)
}

function remove(draft: Draft, kind: Kind, id: string): CommandAnswer {
  const object: Secret | Config = objectOf(draft, kind, id)
  const users = draft
    .all('service')
    .filter(
      (service) =>
        specsInUse(service).some((spec) => refersTo(spec, kind, id)) ||
        isBackupTarget(object, service.spec),
    )
    .map((service) => {
      const { spec } = service
      if (isBackupTarget(object, spec))
        return `${spec.name} (as its backup target; to change the target, create another secret, and name it in the label ${backupTargetLabel})`
      return refersTo(spec, kind, id) || !isAwaitingNodes(draft, service)
        ? spec.name
        : `${spec.name} (all its nodes are down or outside their windows, and a rollback needs the ${kind} until one of them has tried the update)`
    })
  refuseInUse(object, [
    ...users,
    ...heldUsersOf(draft, kind, id),
    ...siteUsersOf(draft, id),
    ...(object.kind === 'secret' ? hostSecretUsers(draft, object) : []),
  ])
  if (object.kind === 'secret') refuseDefaultDnsSecret(draft, object)
  if (object.kind === 'secret') refuseStateBackupTarget(draft, object)
  draft.remove(kind, id)
  return { id, warnings: object.kind === 'secret' ? removedTargetWarnings(draft, object) : [] }
}

/** A box that is down does not count, because it may never return. */
function heldUsersOf(draft: Draft, kind: Kind, id: string): readonly string[] {
  return draft.all('service').flatMap(({ spec, hold }) => {
    const nodes = (hold?.versions ?? [])
      .filter(({ version }) => version && refersTo({ ...spec, task: version.spec }, kind, id))
      .flatMap(({ nodeIds }) => nodeIds.flatMap((each) => draft.get('node', each) ?? []))
      .filter(({ status, spec }) => status.state !== 'down' && spec.availability !== 'drain')
    return nodes.length === 0
      ? []
      : `${spec.name} (its old version is held on ${listNodes(nodes)}; deploy with --now to replace it)`
  })
}

function siteUsersOf(draft: Draft, id: string): readonly string[] {
  return (isInUse(draft, 'node-secret-label') ? draft.all('service') : []).flatMap((service) => {
    const nodes = nodesNeedingSecret(draft, service, id)
    return nodes.length === 0
      ? []
      : `${service.spec.name} (on ${listNodes(nodes)}, until a node label selects another secret or the task ends)`
  })
}

function refuseInUse({ kind, spec }: Secret | Config, services: readonly string[]): void {
  const users = [...new Set(services)].sort()
  if (users.length === 0) return
  const word = users.length === 1 ? 'service' : 'services'
  throw new CodedError(
    'in-use',
    `${kind} '${spec.name}' is in use by the following ${word}: ${users.join(', ')}`,
  )
}

/** An invalid target does not count, so that the user can remove it and create it again. */
function isBackupTarget(object: Secret | Config, { labels }: ServiceSpec): boolean {
  const { schedule, targetName } = backupPolicyOf(labels)
  const isNamed = schedule !== undefined && targetName === object.spec.name
  return isNamed && object.kind === 'secret' && targetIn(object) !== undefined
}

function refersTo(spec: ServiceSpec, kind: Kind, id: string): boolean {
  const { secrets = [], configs = [] } = spec.task.container
  return kind === 'secret'
    ? secrets.some(({ secretId }) => secretId === id)
    : configs.some(({ configId }) => configId === id)
}

function objectOf<K extends Kind>(
  view: View,
  kind: K,
  id: string,
): NonNullable<ReturnType<typeof view.get<K>>> {
  const object = view.get(kind, id)
  if (object === undefined) throw new CodedError('not-found', `${kind} ${id} not found`)
  return object as NonNullable<ReturnType<typeof view.get<K>>>
}
