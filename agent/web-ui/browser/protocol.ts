// Defines the protocol between the web UI and `agent ui`. Both sides import this file, so it must
// not use Node or browser APIs.
//
//   GET  /  /page.css  /page.js    the static files; the script is a module (<script type="module">)
//   POST /key      KeyRequest      exchanges the secret in a link's fragment for a key, once
//   GET  /stream   StreamQuery     JSON lines (StreamLine), for as long as the tab is visible
//   GET  /history  ?service=NAME or ?node=NAME: History; with neither: ServiceTrends (core/usage/usage.ts)
//   GET  /ports    ?service=NAME: PortStats
//   GET  /log      LogQuery        JSON lines (StreamLine of the types `log` and `broken`)
//   GET  /config  /stacks  /volumes  and the other names in details.ts, which lists their parameters
//   POST /run      RunRequest      JSON lines (RunLine), until the command exits
//
// All routes except the static files and /key require the key in the `keyHeader` header. The web UI
// keeps the key in localStorage, which is specific to one port, whereas a cookie would be sent to
// every port of the host. At the permanent address, a session's cookie replaces the key (server/hosted.ts).
// An error response has a Refusal as its body, and one of these statuses:
//
//   400 invalid request        403 the web UI is read-only    421 wrong Host header
//   401 invalid key or link    404 not found                  429 too many browsers, streams or commands
//   413 the body is too large  431 the URL is too long        500 a bug    503 the agent is not responding

import type { OverviewChange } from '../../../core/status/overview.ts'
import type { UsageSnapshot } from '../../../core/usage/usage.ts'

export const paths = {
  page: '/',
  style: '/page.css',
  script: '/page.js',
  key: '/key',
  login: '/login',
  logout: '/logout',
  stream: '/stream',
  history: '/history',
  ports: '/ports',
  config: '/config',
  schedules: '/schedules',
  stacks: '/stacks',
  volumes: '/volumes',
  domains: '/domains',
  accessKeys: '/access-keys',
  audit: '/audit',
  revisions: '/revisions',
  sizes: '/sizes',
  backups: '/backups',
  stateBackup: '/state-backup',
  requests: '/requests',
  nodeLabels: '/node-labels',
  agentLog: '/agent-log',
  lastLines: '/last-lines',
  preview: '/preview',
  log: '/log',
  run: '/run',
} as const

export const keyHeader = 'skep-key'

/**
 * All responses at the permanent address have this header. There, POST /login with `{ key }` takes
 * the place of /key and sets a cookie, which POST /logout deletes.
 */
export const loginHeader = 'skep-login'

/** The message for a request without that cookie. */
export const notLoggedIn = 'log in with an access key'

/**
 * Matches the 96-bit secret in the URL fragment of a login link. Fragments that select a screen
 * begin with a slash, so they never match.
 */
export const secretPattern = /^[\w-]{16}$/

/** The body of an error response, with a message for the user. */
export interface ErrorBody {
  readonly message: string
}

export interface KeyRequest {
  readonly secret: string
}

/** The response to POST /key. The key is valid until `agent ui` exits. */
export interface KeyResponse {
  readonly key: string
}

/**
 * The parameters of a stream. To change them, the web UI closes its stream and opens a new stream.
 */
export interface StreamQuery {
  /**
   * The name of the service whose log is requested. The last `logLinesMax` lines are sent first,
   * followed by new lines.
   */
  readonly logs?: string
  /** Limits the log to the tasks on one node. */
  readonly node?: string
  /**
   * The name of a service. If it is set, the usage data includes `Tasks`, which lists the resource
   * usage of each task of that service.
   */
  readonly service?: string
}

/** With more nodes or entries than this, the web UI shortens its lists and refreshes less often. */
export const fewNodesMax = 12

export const logLinesMax = 400
export const skippedLinesMax = 4 * logLinesMax

/** Selects a period of a service's log. The times are in milliseconds since 1970, and inclusive. */
export interface LogQuery {
  readonly service: string
  readonly node?: string
  readonly since?: string
  readonly until?: string
  /**
   * The number of lines to omit at the end, at most `skippedLinesMax`. Many lines can have the same
   * time, so `until` alone cannot select the lines before a given one.
   */
  readonly skip?: string
  /**
   * If this is "true", the response has all lines, in any order. Otherwise it has the last
   * `logLinesMax` lines of the period.
   */
  readonly all?: string
}

/**
 * The interval between heartbeat lines. The web UI treats a stream as broken after two intervals
 * without any line.
 */
export const beatEveryMs = 20_000

/** The data sources for the browser. Their updates are merged into one stream. */
export type Source = 'overview' | 'usage' | 'events' | 'logs'

/**
 * One line of the stream. The first line is `hello`. Each data source then sends `begun`, followed
 * by its initial data: the whole overview, the stored events or the last log lines. The initial
 * data replaces any older data, so the web UI discards its events or log when it receives `begun`.
 * A source that fails sends `broken`, and is retried until it sends `begun` again. The other
 * sources continue in the meantime.
 */
export type StreamLine =
  | Hello
  | { readonly type: 'begun'; readonly source: Source }
  | { readonly type: 'broken'; readonly source: Source; readonly message: string }
  /** A line of GET /skep/overview?follow=true. */
  | { readonly type: 'overview'; readonly value: OverviewChange }
  /** A line of GET /skep/figures?follow=true. */
  | { readonly type: 'usage'; readonly value: UsageSnapshot }
  /**
   * A line of GET /events?tasks=true. Only cluster events are requested, not the events of a
   * container engine.
   */
  | { readonly type: 'event'; readonly value: EventJson }
  | { readonly type: 'log'; readonly lines: readonly LogLine[] }
  | { readonly type: 'beat' }
  /** The last line, which is sent when `agent ui` shuts down cleanly. */
  | { readonly type: 'end'; readonly message: string }

export interface Hello {
  readonly type: 'hello'
  /** The host name of the machine where `agent ui` runs. */
  readonly machine: string
  /**
   * False if `agent ui` was started with --listen-addr. The web UI then shows commands without a
   * Run button.
   */
  readonly canRun: boolean
  /** Absent if the agent is too old to report it. The web UI then offers every action. */
  readonly user?: User
}

/** The response of GET /skep/rights. */
export interface User {
  readonly Role: 'read' | 'deploy' | 'admin'
  /** The only stack that the role `deploy` can see and change. */
  readonly Stack?: string
  /** The name of the access key. Absent for a client of the local socket. */
  readonly Key?: string
}

/**
 * An event in the format of `docker events` (agent/api/event-log.ts). Task events are described in
 * core/status/task-event.ts.
 */
export interface EventJson {
  readonly Type: 'service' | 'node' | 'network' | 'secret' | 'config' | 'task'
  readonly Action: string
  /**
   * The attributes include `name` and, for an update, pairs such as `image.old` and `image.new`.
   */
  readonly Actor: { readonly ID: string; readonly Attributes: Readonly<Record<string, string>> }
  /** Seconds since 1970. */
  readonly time: number
  readonly timeNano: number
}

/**
 * One line of a service's log. Lines from different tasks can arrive slightly out of order, so the
 * web UI sorts them.
 */
export interface LogLine {
  readonly atMs: number
  /** The task's name, such as "shop_web.3", or just the service name for a global service. */
  readonly task: string
  /** The host name of the task's node. */
  readonly node: string
  /**
   * The raw text without its line ending. The text may contain any character. It is truncated with
   * "…" at `logLineCharactersMax`.
   */
  readonly text: string
  readonly isStderr?: true
}

export const logLineCharactersMax = 4096

/**
 * The port counters of all nodes since their agents started. Rates are computed from the difference
 * between two responses.
 */
export interface PortStats {
  /** Empty if the service has no port in the routing mesh. */
  readonly Ports: readonly (PortCounts & {
    readonly HostIp?: string
    readonly PublishedPort: number
    readonly TargetPort: number
    readonly Protocol: string
    /** The counters of each node that accepted connections. */
    readonly Nodes: readonly (PortCounts & { readonly NodeID: string; readonly Hostname: string })[]
    /** The counters of each task that served connections. */
    readonly Tasks: readonly (PortCounts & {
      readonly ID: string
      readonly Slot: number
      readonly NodeID: string
    })[]
  })[]
  /** The nodes whose counters are missing from the totals. */
  readonly Missed?: readonly { readonly Hostname: string; readonly Reason: string }[]
}

export interface PortCounts {
  readonly Connections: number
  readonly Open: number
  readonly BytesIn: number
  readonly BytesOut: number
  readonly Failures: number
}

/** The actions that the web UI can run. */
export type Action =
  | { readonly type: 'scale'; readonly service: string; readonly replicas: number }
  /** With `stack`, the restart follows the dependencies of that stack. */
  | { readonly type: 'restart'; readonly service: string; readonly stack?: string }
  | { readonly type: 'rollback'; readonly service: string }
  /** `node` is the node's host name, or its ID if the host name is ambiguous. */
  | { readonly type: 'drain' | 'activate'; readonly node: string }
  | {
      readonly type: 'rollback-stack'
      readonly stack: string
      /** By default, the cluster chooses a revision that has not failed. */
      readonly revision?: number
      /** Set if the rollback ends a pilot. */
      readonly isPilot?: true
    }
  | { readonly type: 'stop' | 'start'; readonly stack: string }
  /** The cluster refuses the promotion if `revision` is no longer the pilot. */
  | { readonly type: 'promote'; readonly stack: string; readonly revision: number }
  /** `node` is set if several nodes have a volume with this name. */
  | { readonly type: 'backup' | 'verify'; readonly volume: string; readonly node?: string }

/**
 * Returns the command-line arguments of an action. The web UI previews and sends exactly these
 * arguments.
 */
export function wordsOf(action: Action): readonly string[] {
  switch (action.type) {
    case 'scale':
      return ['service', 'scale', `${action.service}=${action.replicas}`]
    case 'restart':
      return action.stack === undefined
        ? ['service', 'update', '--force', action.service]
        : ['stack', 'restart', '-p', action.stack, action.service]
    case 'rollback':
      return ['service', 'rollback', action.service]
    case 'drain':
      return ['node', 'update', '--availability', 'drain', action.node]
    case 'activate':
      return ['node', 'update', '--availability', 'active', action.node]
    case 'rollback-stack':
      return [
        'stack',
        'rollback',
        action.stack,
        ...(action.revision === undefined ? [] : [String(action.revision)]),
      ]
    case 'stop':
    case 'start':
      return ['stack', action.type, '-p', action.stack]
    case 'promote':
      return ['stack', 'promote', '--rollback-on-failure', action.stack, String(action.revision)]
    case 'backup':
    case 'verify': {
      const verb = action.type === 'backup' ? ['backup'] : ['restore', '--verify']
      const node = action.node === undefined ? [] : ['--node', action.node]
      return ['volume', ...verb, ...node, action.volume]
    }
  }
}

/**
 * A request to run a command. The server rejects any arguments that `wordsOf` could not have
 * produced.
 */
export interface RunRequest {
  readonly words: readonly string[]
}

/**
 * One line of the response to POST /run. The lines carry the command's stdout and stderr, formatted
 * as if redirected to a file, and the last line carries the exit code. If the client disconnects
 * early, the command stops waiting for the service, as with Ctrl-C. The change itself is not
 * cancelled.
 */
export type RunLine =
  | { readonly type: 'output'; readonly text: string }
  | { readonly type: 'exit'; readonly code: number }
