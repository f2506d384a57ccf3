// Defines the View, which holds everything needed to render a screen. Each screen is a function
// from a View to a tree.

import type { Overview } from '../../../core/status/overview.ts'
import type { History, ServiceTrends } from '../../../core/usage/usage.ts'
import type { Details, LogExcerpt } from './details.ts'
import type { Place } from './place.ts'
import type { PortRates } from './port-rates.ts'
import type { Action, LogLine } from './protocol.ts'
import type { Statuses } from './status.ts'
import type { StreamState } from './stream-state.ts'
import type { Clock } from './words.ts'

export interface View {
  readonly place: Place
  readonly known: StreamState
  readonly overview: Overview
  readonly statuses: Statuses
  readonly clock: Clock
  readonly local: Local
  /** Updates the screen's local state and schedules a redraw. */
  readonly set: (change: Local) => void
  /** Runs the panel's action. */
  readonly run: (panel: Panel) => void
}

/**
 * The state that lasts for one visit to a screen: the data polled for that screen, and the user's
 * input.
 */
export interface Local extends AskedDetails {
  readonly history?: Fetched<History>
  readonly trends?: Fetched<ServiceTrends>
  readonly ports?: Fetched<readonly PortRates[]>
  /**
   * The ID of the service whose tasks are highlighted. They are highlighted while the mouse pointer
   * is over one of them.
   */
  readonly kin?: string | undefined
  /** The name of the chart under the pointer, and the pointer's horizontal position from 0 to 1. */
  readonly pointed?: { readonly chart: string; readonly at: number } | undefined
  readonly filter?: string
  /** The user's input for each list of short-list.ts. */
  readonly lists?: Readonly<Record<string, { readonly search: string; readonly moreCount: number }>>
  /** The command whose Copy button was just clicked, and whether copying succeeded. */
  readonly copied?: { readonly command: string; readonly isCopied: boolean } | undefined
  /**
   * A copy of the stream state from the moment when the user scrolled up in the log. The page shows
   * this copy, so that the lines do not move while the user reads them.
   */
  readonly held?: StreamState | undefined
  readonly panel?: Panel | undefined
  /** The period that the charts show, if the user has chosen one. */
  readonly span?: 'Hour' | 'Day'
  /** The selected node of a volume whose name exists on several nodes. */
  readonly nodeId?: string
  /** The period that the log screen shows instead of following the log. */
  readonly period?: Period | undefined
  readonly periodLines?: LogExcerpt<LogLine> | undefined
  /** The state of the log's download. `problem` says why lines are missing. */
  readonly download?: { readonly isRunning: boolean; readonly problem?: string | undefined }
}

export interface Period {
  /** The selected entry of the list of time ranges. */
  readonly choice: string
  readonly sinceMs?: number | undefined
  readonly untilMs?: number | undefined
  /** The number of lines at the end of the period that an earlier page has shown. */
  readonly skip?: number
}

type AskedDetails = { readonly [Name in keyof Details]?: Fetched<Details[Name]> | undefined }

export type Fetched<T> = { readonly value: T } | { readonly failure: string }

/** The state of the action panel, which first previews a command and then runs it. */
export interface Panel {
  readonly action: Action
  /** The command's output. It is undefined until the user clicks Run. */
  readonly output?: string
  readonly result?: 'done' | 'failed'
  readonly undo?: Action | undefined
}

export function fetchedValue<T>(asked: Fetched<T> | undefined): T | undefined {
  return asked !== undefined && 'value' in asked ? asked.value : undefined
}
