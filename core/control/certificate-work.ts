// Certificate work: what the agent of one manager is to do for host names now, as a list of jobs. Core makes no keys
// and speaks to nobody; a job is one step of that kind, and ends with one command (CertificateCommand).
//
// How an agent goes about it:
//   - It asks after each committed change of a `certificate` or the `cluster`, and at `wakeAtMs`.
//   - It starts each job whose `id` it is not running, and aborts those that are listed no more.
//   - A job that has submitted its command leaves the list as soon as that is applied here. One that is still listed some
//     seconds later (there was no leader) is run again: all may be repeated.
//   - A job with `everyMs` stays listed. It is run at that interval, and submits only what is news.
//   - A refusal `conflict` says that the job is over, or another manager's. It is no fault.
//
//   make-account-key -> register -> order -> complete        make-root -> sign        inspect-secret

import { parseIp } from '../base/address.ts'
import { defined } from '../base/defined.ts'
import type { NodeId, SecretId } from '../base/id.ts'
import { dayMs, hourMs } from '../base/time.ts'
import type { Certificate, Order, Validity } from '../object/certificate.ts'
import {
  type AcmeAccount,
  type AcmeSettings,
  acmeOf,
  type Cluster,
  type HostRoot,
} from '../object/cluster.ts'
import { trafficProfileLabel } from '../object/traffic-profile.ts'
import type { View } from '../store/view.ts'

export interface CertificateWork {
  readonly jobs: readonly CertificateJob[]
  /** When the list will be another although nothing has changed; undefined: never. */
  readonly wakeAtMs: number | undefined
}

/** `id` is the same for as long as the job is. Jobs hold keys: never log one whole. */
export type CertificateJob = { readonly id: string } & (
  | /** A P-256 key and a CA certificate for it that is valid whatever the clock says. Ends with `root.made`. */
  { readonly type: 'make-root'; readonly clusterId: string }
  /** A fresh key, and a certificate of the root for the name with just these dates. Ends with `certificate.signed`. */
  | ({ readonly type: 'sign'; readonly name: string; readonly root: HostRoot } & Validity)
  /** Ends with `certificate.inspected`. Whether it covers the name, and its dates, are judged by core. */
  | {
      readonly type: 'inspect-secret'
      readonly name: string
      readonly secretId: SecretId
      readonly data: Uint8Array
    }
  /** Ends with `account.keyed`. */
  | { readonly type: 'make-account-key' }
  /** newAccount, agreeing to the terms. Ends with `account.registered`, or `certificate.failed`. */
  | ({
      readonly type: 'register'
      readonly account: AcmeAccount
      readonly binding?: NonNullable<AcmeSettings['binding']>
    } & AttemptJob)
  /** newOrder, and no more. Ends with `certificate.ordered`, or `certificate.failed`. */
  | ({
      readonly type: 'order'
      readonly account: Required<AcmeAccount>
      /** To be asked for if the directory lists it. */
      readonly profile?: 'shortlived'
      /** RFC 9773, 5. */
      readonly replaces?: string
    } & AttemptJob)
  /**
   * Takes the order from whatever state it is in: challenge, finalize with its key, download. Ends with
   * `certificate.issued`, or `certificate.failed`.
   */
  | ({
      readonly type: 'complete'
      readonly account: Required<AcmeAccount>
      readonly order: Order
    } & AttemptJob)
  /** Looks up A and AAAA. If DNS answers, and with another set than `addresses`: `certificate.resolved`. */
  | {
      readonly type: 'watch-dns'
      readonly name: string
      readonly addresses: readonly string[]
      readonly everyMs: number
    }
  /** Asks for renewal information. If it is another window than `window`: `certificate.advised`. Failures are not reported. */
  | {
      readonly type: 'watch-renewal'
      readonly name: string
      readonly directoryUrl: string
      readonly renewalId: string
      readonly window?: Validity
      readonly everyMs: number
    }
)

/** A step of an attempt. `name` and `turn` go into its command. */
export interface AttemptJob {
  readonly name: string
  readonly turn: number
  readonly directoryUrl: string
  /** The type of the name as an identifier (RFC 8555, 9.7.7; RFC 8738). */
  readonly identifier: 'dns' | 'ip'
}

/** A step that is not done by then is to fail as `unreachable`, "timeout". Soon after, another manager is named. */
export const stepTimeoutMs = 90_000
/** An agent whose clock is further from the `Date` of the directory fails its step with the fault `clock`. */
export const clockSkewMsMax = dayMs

/** Jobs for the processor alone that are listed at once: a stack may bring a thousand names. */
const localJobsMax = 16

/** The jobs of this manager. Without certificates there are none, and no time to wake. */
export function certificateWork(view: View, managerId: NodeId, nowMs: number): CertificateWork {
  const cluster = view.cluster()
  const own = view
    .all('certificate')
    .filter(({ manager, source }) => manager?.id === managerId && source !== undefined)
    .filter(mayHaveWork)
  if (cluster === undefined || own.length === 0) return { jobs: [], wakeAtMs: undefined }
  own.sort((a, b) => (a.id < b.id ? -1 : 1))
  const local = own.flatMap((each) => [...signJob(cluster, each), ...inspectJob(view, each)])
  const remote = own.flatMap((each) => [
    ...attemptJob(cluster, each),
    ...watchJobs(cluster, each, nowMs),
  ])
  const jobs = new Map([...local.slice(0, localJobsMax), ...remote].map((job) => [job.id, job]))
  const slowerAtMs = own.flatMap(({ trouble }) =>
    trouble?.addresses !== undefined && nowMs < trouble.sinceMs + hourMs
      ? [trouble.sinceMs + hourMs]
      : [],
  )
  return {
    jobs: [...jobs.values()],
    wakeAtMs: slowerAtMs.length === 0 ? undefined : Math.min(...slowerAtMs),
  }
}

function mayHaveWork({ source, signing, secret, attempt, trouble }: Certificate): boolean {
  return source === 'authority' || (signing ?? secret ?? attempt ?? trouble) !== undefined
}

function signJob({ id, hostRoot }: Cluster, { name, signing }: Certificate): CertificateJob[] {
  if (signing === undefined) return []
  if (hostRoot === undefined) return [{ id: 'make-root', type: 'make-root', clusterId: id }]
  return [{ id: `sign ${name} ${signing.endMs}`, type: 'sign', name, root: hostRoot, ...signing }]
}

function inspectJob(view: View, { name, secret }: Certificate): CertificateJob[] {
  if (secret === undefined || secret.verdict !== undefined) return []
  const data = view.get('secret', secret.id)?.spec.data
  if (data === undefined) return []
  return [
    {
      id: `inspect-secret ${name} ${secret.id}`,
      type: 'inspect-secret',
      name,
      secretId: secret.id,
      data,
    },
  ]
}

function attemptJob(
  cluster: Cluster,
  { name, attempt, order, issued }: Certificate,
): CertificateJob[] {
  const { directoryUrl, binding } = acmeOf(cluster)
  if (attempt === undefined || directoryUrl === undefined) return []
  const { acmeAccount } = cluster
  if (acmeAccount === undefined) return [{ id: 'make-account-key', type: 'make-account-key' }]
  const identifier = parseIp(name) === undefined ? 'dns' : 'ip'
  const step = { name, turn: attempt.turn, directoryUrl, identifier } as const
  const of = `${name} ${attempt.turn}`
  if (acmeAccount.url === undefined) {
    const bound = binding === undefined ? {} : { binding }
    return [{ id: `register ${of}`, type: 'register', ...step, account: acmeAccount, ...bound }]
  }
  const account = { ...acmeAccount, url: acmeAccount.url }
  if (order !== undefined)
    return [{ id: `complete ${of}`, type: 'complete', ...step, account, order }]
  const replaces =
    issued?.directoryUrl === directoryUrl && issued.isReplaced !== true
      ? issued.renewalId
      : undefined
  return [
    {
      id: `order ${of}`,
      type: 'order',
      ...step,
      account,
      ...(identifier === 'ip' ? { profile: 'shortlived' } : {}),
      ...defined({ replaces }),
    },
  ]
}

function watchJobs(cluster: Cluster, certificate: Certificate, nowMs: number): CertificateJob[] {
  const { name, source, attempt, trouble, issued } = certificate
  if (source !== 'authority' || attempt !== undefined) return []
  if (trouble?.addresses !== undefined) {
    const everyMs = nowMs < trouble.sinceMs + hourMs ? 30_000 : 600_000
    const { addresses } = trouble
    return [
      {
        id: `watch-dns ${name} ${everyMs} ${addresses}`,
        type: 'watch-dns',
        name,
        addresses,
        everyMs,
      },
    ]
  }
  if (issued?.renewalId === undefined || issued.directoryUrl !== acmeOf(cluster).directoryUrl)
    return []
  const { directoryUrl, renewalId, window } = issued
  const everyMs = (cluster.spec.labels[trafficProfileLabel] === 'metered' ? 24 : 12) * hourMs
  return [
    {
      id: `watch-renewal ${renewalId} ${everyMs} ${window?.startMs} ${window?.endMs}`,
      type: 'watch-renewal',
      name,
      directoryUrl,
      renewalId,
      everyMs,
      ...defined({ window }),
    },
  ]
}
