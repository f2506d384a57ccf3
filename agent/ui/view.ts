// View: all that a screen is made of. A screen is a function from this to a tree.

import type { Overview } from '../../core/status/overview.ts'
import type { History, ServiceTrends } from '../../core/usage/usage.ts'
import type { Known } from './known.ts'
import type { PortRates } from './port-rates.ts'
import type { Action } from './protocol.ts'
import type { Statuses } from './status.ts'
import type { Clock } from './words.ts'

export interface View {
  readonly known: Known
  readonly overview: Overview
  readonly statuses: Statuses
  readonly clock: Clock
  readonly local: Local
  /** Changes what is local, and draws anew. */
  readonly set: (change: Local) => void
  /** Runs the panel's action. */
  readonly run: (panel: Panel) => void
}

/** What belongs to one visit of one screen: what it has asked for, and what the person does there. */
export interface Local {
  readonly history?: Asked<History>
  readonly trends?: Asked<ServiceTrends>
  readonly ports?: Asked<readonly PortRates[]>
  /** The service whose tasks stand out, since one of them is pointed at. */
  readonly kin?: string | undefined
  /** A chart by its name, and where on it, from 0 to 1. */
  readonly pointed?: { readonly chart: string; readonly at: number } | undefined
  readonly filter?: string
  /** The log as it was when somebody scrolled up: it stands still for them. */
  readonly held?: Known | undefined
  readonly panel?: Panel | undefined
}

export type Asked<T> = { readonly value: T } | { readonly failure: string }

/** The command line of an action: first shown, then run. */
export interface Panel {
  readonly action: Action
  /** From Run on. */
  readonly output?: string
  readonly result?: 'done' | 'failed'
  readonly undo?: Action | undefined
}

export function answerOf<T>(asked: Asked<T> | undefined): T | undefined {
  return asked !== undefined && 'value' in asked ? asked.value : undefined
}
