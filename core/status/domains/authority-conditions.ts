// Finds problems of the certificate authorities for HTTPS: an unfinished rotation of the internal
// CA, and a contact address that the ACME server has not accepted. The root of the internal CA is
// valid until the year 9999, so its expiry needs no condition.

import { minuteMs } from '../../base/time.ts'
import { authorityName } from '../../control/domains/certificate-trouble.ts'
import { type Cluster, isOfRoot } from '../../object/cluster.ts'
import type { View } from '../../store/view.ts'
import { formatChoices } from '../choices.ts'
import type { FoundCondition, StatusContext } from '../condition.ts'

/** Reissuing the certificates of a thousand host names normally takes less than this. */
const reissueMs = 2 * minuteMs

export function findAuthorityConditions(
  view: View,
  { alone }: StatusContext,
): readonly FoundCondition[] {
  const cluster = alone === undefined ? view.cluster() : undefined
  if (cluster === undefined) return []
  const common = {
    kind: 'authority',
    sinceMs: cluster.updatedAtMs,
    isUrgent: false,
    follows: [],
  } as const
  const conditions: FoundCondition[] = []
  if (cluster.nextHostRoot !== undefined) {
    conditions.push({
      ...common,
      id: 'authority:rotation',
      subject: 'the internal CA',
      title: 'the rotation of the internal CA is not finished',
      message:
        'The rotation of the internal CA is not finished. The old root still signs all certificates.',
      help: formatChoices([
        'Install both root certificates from "agent host ca" on every client device, and then run "agent host ca --finish".',
        'To keep the old root instead, run "agent host ca --abort".',
      ]),
    })
  }
  const outdatedCount = countOutdated(view, cluster)
  if (outdatedCount > 0) {
    conditions.push({
      ...common,
      id: 'authority:reissue',
      subject: 'the internal CA',
      title: 'the internal CA is reissuing certificates',
      message: `The internal CA is reissuing certificates. ${outdatedCount === 1 ? 'One host name still has' : `${outdatedCount} host names still have`} a certificate from the old root.`,
      help: 'If this does not end, check that the managers have free disk space.',
      expectedUntilMs: cluster.updatedAtMs + reissueMs,
    })
  }
  const reason = cluster.acmeAccount?.contactFault
  if (reason !== undefined) {
    conditions.push({
      ...common,
      id: 'authority:contact',
      subject: 'the ACME account',
      title: 'the contact address of the ACME account is not updated',
      message: `The contact address of the ACME account at ${authorityName(view)} could not be updated (${reason}).`,
      help: 'The update is retried automatically. If the address is wrong, run "agent swarm update --acme-email ADDRESS".',
    })
  }
  return conditions
}

function countOutdated(view: View, { hostRoot }: Cluster): number {
  if (hostRoot?.generation === undefined) return 0
  return view
    .all('certificate')
    .filter(({ signed }) => signed !== undefined && !isOfRoot(signed, hostRoot)).length
}
