// Maps each command type to the function that implements it. Each function validates its input and
// then writes to the draft. If the function throws, the draft is discarded and nothing changes.

import { CodedError } from '../base/error.ts'
import { sanitizeFields } from '../base/text.ts'
import { followChange } from '../control/fleet/holds.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import type { Draft } from '../store/draft.ts'
import { forgetRemovedStack } from '../store/stack-history.ts'
import { recordJob, startAudit } from './access/audit.ts'
import { runAuthored } from './access/authored.ts'
import { createKey, removeKey } from './access/key.ts'
import { allowGrants, denyGrants } from './access/stack.ts'
import { setAddressPool } from './address-pool.ts'
import { setAgeSeed } from './age-seed.ts'
import { storeAlertState } from './alerts.ts'
import { initCluster, noteBackup, recoverCluster, updateCluster } from './cluster.ts'
import type { Command, CommandAnswer, CommandType } from './command.ts'
import type { CommandContext } from './context.ts'
import {
  setAcme,
  storeAccountKey,
  storeAccountUrl,
  storeContact,
  storeRoot,
  updateAcme,
} from './domains/acme.ts'
import {
  retryCertificate,
  storeAddresses,
  storeFailure,
  storeIssued,
  storeOrder,
  storeRenewalWindow,
  storeSecretFinding,
  storeSigned,
} from './domains/certificate.ts'
import { setHostLabels } from './domains/host-labels.ts'
import { rotateRoot } from './domains/host-root.ts'
import { rekeyCertificate } from './domains/rekey.ts'
import { disableWebUi, enableWebUi, recordLogin } from './domains/web-ui.ts'
import { withExposureWarnings } from './exposures.ts'
import { addFloatingAddress, removeFloatingAddress } from './floating-address.ts'
import { followImage, noteImageCheck } from './image-policy.ts'
import { createToken, noteRejection, removeToken } from './join-token.ts'
import { removeLogin, setLogin } from './login.ts'
import {
  createAttachment,
  createNetwork,
  removeAttachment,
  removeNetwork,
  updateAttachment,
} from './network.ts'
import {
  describeNode,
  forgetNode,
  joinNode,
  rekeyNode,
  removeNode,
  retireManager,
  setNodeState,
  updateNode,
} from './node.ts'
import { readmitNode } from './node-readmit.ts'
import { advanceReplacement, cancelReplacement, finishReplacement } from './node-replacement.ts'
import { restartOnNode } from './node-restart.ts'
import {
  createConfig,
  createSecret,
  removeConfig,
  removeSecret,
  updateConfig,
  updateSecret,
} from './objects.ts'
import { createService, rebalanceService, removeService, updateService } from './service.ts'
import { applyRevision, inheritVerdict, uploadPart } from './stack/apply.ts'
import { promotePilot } from './stack/pilot.ts'
import { advanceRollout } from './stack/rollout.ts'
import {
  beginAttempt,
  checkDeployment,
  endAttempt,
  followStack,
  notePoll,
  redeployStack,
  unfollowStack,
} from './stack-source.ts'
import { releaseService } from './swarm-hold.ts'
import { reportTasks } from './task.ts'
import { changeUpgrade } from './upgrade.ts'
import { adoptRestored, cancelMove, moveVolume } from './volume/move.ts'
import { reportStorage } from './volume/report.ts'
import { endStateBackup, setStateBackup } from './volume/state-backup.ts'
import {
  removeVolume,
  reportAllVolumes,
  reportVolumes,
  startVolumeTracking,
} from './volume/volume.ts'

type Runner<Type extends CommandType> = (
  draft: Draft,
  command: Extract<Command, { readonly type: Type }>,
  context: CommandContext,
) => CommandAnswer

const runners: { readonly [Type in CommandType]: Runner<Type> } = {
  authored: (draft, command, context) => runAuthored(draft, command, { context, runCommand }),
  'cluster.init': initCluster,
  'cluster.update': updateCluster,
  'cluster.recover': recoverCluster,
  'cluster.backedUp': noteBackup,
  'state-backup.set': setStateBackup,
  'state-backup.ended': endStateBackup,
  'age-seed.set': setAgeSeed,
  'cluster.told': storeAlertState,
  'node.join': joinNode,
  'node.update': updateNode,
  'node.rekey': rekeyNode,
  'node.forget': forgetNode,
  'node.remove': removeNode,
  'node.replace': advanceReplacement,
  'node.replace-finish': finishReplacement,
  'node.replace-cancel': cancelReplacement,
  'node.retire': retireManager,
  'node.describe': describeNode,
  'node.readmit': readmitNode,
  'node.state': setNodeState,
  'service.create': holdingBoxes(withExposureWarnings(createService)),
  'service.update': holdingBoxes(withExposureWarnings(updateService)),
  'service.remove': endingStack('service', removeService),
  'service.rebalance': rebalanceService,
  'service.restart': restartOnNode,
  'service.release': releaseService,
  'service.follow': holdingBoxes(followImage),
  'service.checked': noteImageCheck,
  'secret.create': createSecret,
  'secret.update': updateSecret,
  'secret.remove': removeSecret,
  'config.create': createConfig,
  'config.update': updateConfig,
  'config.remove': removeConfig,
  'address-pool.set': setAddressPool,
  'network.create': createNetwork,
  'network.remove': endingStack('network', removeNetwork),
  'attachment.create': createAttachment,
  'attachment.update': updateAttachment,
  'attachment.remove': removeAttachment,
  'login.set': setLogin,
  'login.remove': removeLogin,
  'token.create': createToken,
  'token.remove': removeToken,
  'token.rejected': noteRejection,
  'key.create': createKey,
  'key.remove': removeKey,
  'audit.start': startAudit,
  'stack.allow': allowGrants,
  'stack.deny': denyGrants,
  'stack.upload': uploadPart,
  'stack.apply': applyRevision,
  'stack.promote': promotePilot,
  'stack.inherit': inheritVerdict,
  'stack.advance': advanceRollout,
  'stack.follow': followStack,
  'stack.unfollow': unfollowStack,
  'stack.redeploy': redeployStack,
  'source.polled': notePoll,
  'source.begun': beginAttempt,
  'source.ended': endAttempt,
  'source.checked': checkDeployment,
  'volume.remove': removeVolume,
  'volume.move': moveVolume,
  'volume.move-cancel': cancelMove,
  'volume.restored': adoptRestored,
  'storage.report': reportStorage,
  'volumes.track': startVolumeTracking,
  'volumes.report': reportVolumes,
  'volumes.report-all': reportAllVolumes,
  'tasks.report': reportTasks,
  'upgrade.change': changeUpgrade,
  'host-labels.set': withExposureWarnings(setHostLabels),
  'web-ui.enable': enableWebUi,
  'web-ui.disable': disableWebUi,
  'web-ui.login': recordLogin,
  'job.requested': recordJob,
  'host.accessed': recordJob,
  'address.add': addFloatingAddress,
  'address.remove': removeFloatingAddress,
  'acme.set': setAcme,
  'acme.update': updateAcme,
  'root.made': storeRoot,
  'root.rotate': rotateRoot,
  'account.updated': storeContact,
  'account.keyed': storeAccountKey,
  'account.registered': storeAccountUrl,
  'certificate.retry': retryCertificate,
  'certificate.rekey': rekeyCertificate,
  'certificate.ordered': storeOrder,
  'certificate.issued': storeIssued,
  'certificate.failed': storeFailure,
  'certificate.resolved': storeAddresses,
  'certificate.advised': storeRenewalWindow,
  'certificate.signed': storeSigned,
  'certificate.inspected': storeSecretFinding,
}

/** A change of a single service reaches the boxes of a fleet as a release, like a deployment. */
function holdingBoxes<Change extends object>(
  change: (draft: Draft, command: Change, context: CommandContext) => CommandAnswer,
): typeof change {
  return (draft, command, context) => {
    const before = 'id' in command ? draft.get('service', String(command.id)) : undefined
    const answer = change(draft, command, context)
    const service = draft.get('service', answer.id)
    if (service !== undefined) followChange(draft, before, service)
    return answer
  }
}

/** A client removes a stack object by object. The stack's revisions go with the last object. */
function endingStack<Removal extends { readonly id: string }>(
  kind: 'service' | 'network',
  remove: (draft: Draft, command: Removal) => CommandAnswer,
): typeof remove {
  return (draft, command) => {
    const stack = draft.get(kind, command.id)?.spec.labels[namespaceLabel]
    const answer = remove(draft, command)
    forgetRemovedStack(draft, stack)
    return answer
  }
}

/**
 * Runs one command on the draft. If the command throws a CodedError, the caller must discard the
 * draft.
 */
export function runCommand(draft: Draft, command: Command, context: CommandContext): CommandAnswer {
  // A manager that runs a newer version may forward a command that this version does not have.
  if (!Object.hasOwn(runners, command.type)) {
    const text = `the leader does not support the command ${command.type}; upgrade its agent`
    throw new CodedError('unimplemented', text)
  }
  const run = runners[command.type] as Runner<CommandType>
  const answer = run(draft, command, context)
  // A warning may quote a spec that another user wrote, and clients print it as one line.
  return { ...answer, warnings: sanitizeFields(answer.warnings) }
}
