// Defines the interface of a DNS provider, which adds and removes the TXT record of a challenge.

import type { DnsSettings } from '../../../core/spec/dns-settings.ts'
import type { AuthorityJobsOptions } from '../authority-jobs.ts'
import type { DnsLookup } from './lookup.ts'

/**
 * Both operations can be repeated, and leave other records of the same name unchanged. They throw
 * the signal's reason, or a CodedError of the form "problem: remedy" that contains no credentials.
 */
export interface DnsProvider {
  readonly add: (record: ChallengeRecord, signal: AbortSignal) => Promise<void>
  readonly remove: (record: ChallengeRecord, signal: AbortSignal) => Promise<void>
  readonly close?: () => void
}

export interface ChallengeRecord {
  /** The name of the TXT record after following any CNAME records, without a trailing dot. */
  readonly name: string
  readonly value: string
  /** The host name that is validated, without a leading "*.". */
  readonly domain: string
  readonly token: string
  readonly keyAuthorization: string
}

export interface ProviderContext extends Omit<AuthorityJobsOptions, 'view'> {
  readonly settings: DnsSettings
  readonly lookup: DnsLookup
}
