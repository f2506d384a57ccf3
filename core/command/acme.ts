// Implements the commands for the settings that all host names share: the ACME server, the ACME
// account and the internal CA.

import { equal } from '../base/equal.ts'
import { CodedError } from '../base/error.ts'
import type { Certificate } from '../object/certificate.ts'
import { acmeOf, type Cluster } from '../object/cluster.ts'
import { levelOfKind } from '../object/object.ts'
import { checkPem, checkUrl, validateAcme } from '../spec/acme.ts'
import type { Draft } from '../store/draft.ts'
import { requireLevel } from '../store/level.ts'
import type { Command, CommandAnswer } from './command.ts'

/**
 * Changes the ACME settings. Throws `invalid-argument`, or `failed-precondition` if a manager is too
 * old to store certificates.
 */
export function setAcme(
  draft: Draft,
  { settings }: Extract<Command, { type: 'acme.set' }>,
): CommandAnswer {
  validateAcme(settings)
  const { acmeAccount, ...cluster } = clusterOf(draft)
  const answer = { id: cluster.id, warnings: [] }
  const before = acmeOf(cluster)
  if (equal(before, settings)) return answer
  const isSameAccount =
    before.directoryUrl === settings.directoryUrl &&
    (settings.binding === undefined || equal(before.binding, settings.binding))
  const account = isSameAccount && acmeAccount !== undefined ? { acmeAccount } : {}
  draft.put<Cluster>({ ...cluster, acme: settings, ...account })
  if (isSameAccount) return answer
  // Pending orders and recorded failures belong to the previous account or ACME server, so they are
  // discarded.
  for (const { attempt, order, trouble, ...rest } of draft.all('certificate')) {
    if ((attempt ?? order ?? trouble) !== undefined) draft.put<Certificate>(rest)
  }
  return answer
}

/** Stores the internal CA, unless the cluster already has one. */
export function storeRoot(
  draft: Draft,
  { root }: Extract<Command, { type: 'root.made' }>,
): CommandAnswer {
  const { certificate, key } = root
  checkPem({ chain: certificate, key })
  const cluster = clusterOf(draft)
  if (cluster.hostRoot === undefined)
    draft.put<Cluster>({ ...cluster, hostRoot: { certificate, key } })
  return { id: cluster.id, warnings: [] }
}

/** Stores the ACME account key, unless the cluster already has one. */
export function storeAccountKey(
  draft: Draft,
  { key, thumbprint }: Extract<Command, { type: 'account.keyed' }>,
): CommandAnswer {
  checkPem({ key })
  // The thumbprint is validated because nodes include it in their responses to ACME challenges.
  if (!/^[\w-]{43}$/.test(thumbprint)) {
    throw new CodedError(
      'invalid-argument',
      'an account thumbprint must be 43 characters of base64url',
    )
  }
  const cluster = clusterOf(draft)
  if (cluster.acmeAccount === undefined)
    draft.put<Cluster>({ ...cluster, acmeAccount: { key, thumbprint } })
  return { id: cluster.id, warnings: [] }
}

/**
 * Stores the URL of the ACME account. Throws `conflict` if the account has been replaced in the
 * meantime.
 */
export function storeAccountUrl(
  draft: Draft,
  { thumbprint, url }: Extract<Command, { type: 'account.registered' }>,
): CommandAnswer {
  checkUrl(url, "the account's URL")
  const cluster = clusterOf(draft)
  const { acmeAccount } = cluster
  if (acmeAccount?.thumbprint !== thumbprint) {
    throw new CodedError('conflict', "the cluster's ACME account has changed in the meantime")
  }
  if (acmeAccount.url === undefined)
    draft.put<Cluster>({ ...cluster, acmeAccount: { ...acmeAccount, url } })
  return { id: cluster.id, warnings: [] }
}

/**
 * Raises the cluster's state level (data format version) and returns the cluster. The higher level
 * excludes managers that run an older version of Skep, because they would drop the certificate
 * fields.
 */
function clusterOf(draft: Draft): Cluster {
  if (draft.cluster() !== undefined) requireLevel(draft, levelOfKind.certificate)
  const cluster = draft.cluster()
  if (cluster === undefined) throw new CodedError('not-found', 'cluster not found')
  return cluster
}
