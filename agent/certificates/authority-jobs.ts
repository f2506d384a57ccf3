// Runs the certificate jobs that contact an ACME server or DNS. Each step of an attempt to obtain a
// certificate produces a command for the Raft log, even if the step fails. Connections and the list
// of trusted root certificates are released shortly after the last job.

import { defined } from '../../core/base/defined.ts'
import { equal } from '../../core/base/equal.ts'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { CertificateCommand } from '../../core/command/command.ts'
import { reservedName } from '../../core/control/domains/certificate-trouble.ts'
import { type CertificateJob, stepTimeoutMs } from '../../core/control/domains/certificate-work.ts'
import { acmeOf, lacksContact } from '../../core/object/cluster.ts'
import type { OrderFault } from '../../core/object/domains/certificate.ts'
import type { View } from '../../core/store/view.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { createSemaphore } from '../../net/base/semaphore.ts'
import { makeP256Key } from '../../net/secure/crypto.ts'
import type { Clock } from '../base/clock.ts'
import { registryOptions } from '../outbound/docker-settings.ts'
import { AcmeClient } from './acme-client.ts'
import { completeOrder } from './acme-order.ts'
import { AuthorityHttp } from './authority-http.ts'
import { addressesToCheck, awaitNodes } from './challenge-check.ts'
import { isExampleForDefault } from './example-names.ts'
import { lookUpName } from './name-lookup.ts'
import { makeProblem, OrderFailure, unreachableFailure } from './order-failure.ts'

type Job<Type> = Extract<CertificateJob, { readonly type: Type }>
export type StepJob = Job<'register' | 'order' | 'complete'>
export type WatchJob = Job<'watch-dns' | 'watch-renewal' | 'update-contact'>

export interface WatchResult {
  /** Absent if nothing has changed. */
  readonly command?: CertificateCommand
  /** The delay that the ACME server asks for before the next check. */
  readonly retryAfterMs?: number
}

export interface AuthorityJobsOptions {
  readonly view: () => View
  readonly clock: Clock
  readonly log: Log
  /** The directory of per-host CA certificates. The default is Docker's directory. */
  readonly certificatesDirectory?: string
}

/** The connections and clients that are kept while jobs run, and briefly afterwards. */
interface AcmeConnections {
  readonly http: AuthorityHttp
  /** The cluster's additional root certificates when `http` was opened. */
  readonly trustedRoots: string | undefined
  /** The ACME clients by directory URL. */
  readonly clients: Map<string, AcmeClient>
}

/**
 * How long idle connections are kept. The next step of an attempt normally starts within this time.
 */
const idleMs = 10_000
const httpPort = 80
const stepTimeout = unreachableFailure('timeout')

export class AuthorityJobs {
  readonly #options: AuthorityJobsOptions
  /**
   * Serializes ACME account registrations. Each host name that needs a certificate has its own job,
   * and all jobs register the same account key. Some CAs reject concurrent registrations.
   */
  readonly #registrations = createSemaphore(1)
  #line: AcmeConnections | undefined
  #users = 0
  #cancelIdle: (() => void) | undefined

  constructor(options: AuthorityJobsOptions) {
    this.#options = options
  }

  /**
   * Runs a step and returns the command that records its result. Throws only if the signal aborts,
   * and then throws the abort reason.
   */
  async step(job: StepJob, stopped: AbortSignal): Promise<CertificateCommand> {
    const { clock, log } = this.#options
    const { name, turn } = job
    const dnsMs = job.type === 'complete' ? (job.dns?.timeoutMs ?? 0) : 0
    return await withDeadline(
      { clock, timeoutMs: stepTimeoutMs + dnsMs, reason: stepTimeout },
      async (deadline) => {
        const signal = AbortSignal.any([stopped, deadline])
        try {
          if (isExampleForDefault(job)) {
            const detail = `${name} is reserved for documentation; use your own domain name, or skep.host.https=local`
            throw new OrderFailure(makeProblem({ problem: reservedName, detail }))
          }
          if (job.type === 'register' && lacksContact(job)) {
            const detail = 'the server was not asked, because it requires a contact address'
            throw new OrderFailure(makeProblem({ problem: 'invalidContact', detail }))
          }
          return await this.#withClient(job.directoryUrl, (client) =>
            this.#step(job, client, signal),
          )
        } catch (error) {
          stopped.throwIfAborted()
          const reason = reasonOf(error)
          const isExpected = error instanceof OrderFailure
          log(isExpected ? 'warn' : 'error', 'acme.failed', { name, step: job.type, reason })
          // Record every failure in the Raft log, even an unexpected one. Otherwise the step would
          // be retried without a delay.
          const fault = await explain(
            isExpected ? error : unreachableFailure(reason),
            name,
            stopped,
          )
          return { type: 'certificate.failed', name, turn, fault }
        }
      },
    )
  }

  /**
   * Checks DNS records or renewal information, or updates the contact address. Throws OrderFailure,
   * or the signal's abort reason.
   */
  async watch(job: WatchJob, signal: AbortSignal): Promise<WatchResult> {
    if (job.type === 'update-contact') return await this.#updateContact(job, signal)
    const { name } = job
    if (job.type === 'watch-dns') {
      const addresses = await lookUpName(name, signal)
      if (addresses === undefined || equal(addresses, job.addresses.toSorted())) return {}
      return { command: { type: 'certificate.resolved', name, addresses } }
    }
    const { renewalId } = job
    const advice = await this.#withClient(job.directoryUrl, (client) =>
      client.renewalAdvice(renewalId, signal),
    )
    if (advice === undefined) return {}
    const { window, retryAfterMs } = advice
    const command = { type: 'certificate.advised', name, renewalId, window } as const
    return defined({ retryAfterMs, command: equal(window, job.window) ? undefined : command })
  }

  async #updateContact(job: Job<'update-contact'>, signal: AbortSignal): Promise<WatchResult> {
    const { account, email } = job
    const fault = await this.#withClient(job.directoryUrl, (client) =>
      client.setContact(job, signal),
    ).then(
      () => undefined,
      (error: unknown) => {
        if (!(error instanceof OrderFailure)) throw error
        return error.message
      },
    )
    const { log } = this.#options
    if (fault === undefined) log('info', 'acme.contact-updated', { account: account.url })
    else log('warn', 'acme.contact-failed', { account: account.url, reason: fault })
    const { thumbprint } = account
    return { command: { type: 'account.updated', thumbprint, ...defined({ email, fault }) } }
  }

  /** Closes the connections. */
  close(): void {
    this.#cancelIdle?.()
    this.#line?.http.close()
    this.#line = undefined
  }

  async #step(job: StepJob, client: AcmeClient, signal: AbortSignal): Promise<CertificateCommand> {
    const { log } = this.#options
    const { name, turn } = job
    switch (job.type) {
      case 'register': {
        const { key, thumbprint } = job.account
        const { binding, email } = job
        const url = await this.#registrations.run(
          () => client.register({ key, binding, email }, signal),
          signal,
        )
        log('info', 'acme.registered', { account: url })
        return { type: 'account.registered', thumbprint, url, ...defined({ email }) }
      }
      case 'order': {
        const { url, authorityMs } = await client.order(job, signal)
        log('info', 'acme.ordered', { name, order: url })
        const dated = authorityMs === undefined ? {} : { authorityMs }
        return { type: 'certificate.ordered', name, turn, url, key: makeP256Key(), ...dated }
      }
      case 'complete':
        return await this.#complete(job, client, signal)
    }
  }

  async #complete(
    { name, turn, account, order, dns }: Job<'complete'>,
    client: AcmeClient,
    signal: AbortSignal,
  ): Promise<CertificateCommand> {
    const { view, clock, log } = this.#options
    const prepare = async (token: string): Promise<void> => {
      const late = await awaitNodes({
        addresses: () => addressesToCheck(view(), name),
        port: httpPort,
        name,
        token,
        thumbprint: account.thumbprint,
        clock,
        signal,
      })
      if (late.length > 0) log('warn', 'acme.nodes-silent', { name, addresses: late.join() })
    }
    const { renewalInfo } = await client.directory(signal)
    let isProcessing = false
    const onProcessing = (): void => {
      isProcessing = true
    }
    const work = { client, account, order, name, prepare, onProcessing, clock, signal }
    const completion =
      dns === undefined
        ? completeOrder(work)
        : (await import('./dns/dns-order.ts')).completeDnsOrder(work, dns, this.#options)
    const issued = await completion.catch((error: unknown) => {
      // Each request has a shorter timeout than the step, so the server was still responding.
      if (!isProcessing || signal.reason !== stepTimeout) throw error
    })
    if (issued === undefined) {
      log('info', 'acme.processing', { name, order: order.url })
      const reason = 'it is still processing the order'
      const fault = { type: 'unreachable', reason, isProcessing: true } as const
      return { type: 'certificate.failed', name, turn, fault }
    }
    const { chain, notBeforeMs: startMs, notAfterMs: endMs, renewalId } = issued
    log('info', 'acme.issued', { name, order: order.url })
    return {
      type: 'certificate.issued',
      name,
      turn,
      chain,
      startMs,
      endMs,
      ...(renewalInfo === undefined || renewalId === undefined ? {} : { renewalId }),
    }
  }

  async #withClient<T>(directoryUrl: string, work: (client: AcmeClient) => Promise<T>): Promise<T> {
    const { clock } = this.#options
    this.#cancelIdle?.()
    const { trustedRoots } = acmeOf(this.#options.view().cluster())
    if (this.#line?.trustedRoots !== trustedRoots) this.close()
    this.#line ??= { http: this.#openHttp(trustedRoots), trustedRoots, clients: new Map() }
    const { http, clients } = this.#line
    const client = clients.get(directoryUrl) ?? new AcmeClient({ directoryUrl, http, clock })
    clients.set(directoryUrl, client)
    this.#users += 1
    try {
      return await work(client)
    } finally {
      this.#users -= 1
      if (this.#users === 0 && this.#line !== undefined) {
        this.#cancelIdle = clock.after(idleMs, () => this.close())
      }
    }
  }

  #openHttp(trustedRoots: string | undefined): AuthorityHttp {
    const { log } = this.#options
    const { proxies } = registryOptions({ insecure: [], mirrors: [] }, { env: process.env, log })
    return new AuthorityHttp({ ...this.#options, proxies, ...defined({ trustedRoots }) })
  }
}

/** Adds the host name's DNS addresses to the failure if the CA could not validate the challenge. */
async function explain(
  { fault, isOfChallenge }: OrderFailure,
  name: string,
  signal: AbortSignal,
): Promise<OrderFault> {
  if (!isOfChallenge || fault.type !== 'problem') return fault
  const addresses = await lookUpName(name, signal)
  return addresses === undefined ? fault : { ...fault, addresses }
}
