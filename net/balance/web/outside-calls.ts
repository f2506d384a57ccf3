// The calling side of forward authentication with a server outside the cluster. The response
// body is passed on one piece at a time, so that a slow client cannot make the pieces accumulate.
//
//   web proxy               agent
//   question            -->
//                       <-- head, then data
//   resume              -->
//                       <-- data ... end, or a failure at any time
//   abort, at any time  -->

export interface AuthQuestion {
  readonly url: string
  /** Alternating header names and values, without Host. */
  readonly fields: readonly string[]
}

export interface AuthHead {
  readonly status: number
  readonly reason: string
  /** Alternating header names and values, without the headers that concern the connection. */
  readonly fields: readonly string[]
  /** The length of the body in bytes, or -1 if it is unknown. */
  readonly length: number
}

export interface AuthFailure {
  /** The HTTP status for the client. */
  readonly status: number
  readonly reason: string
}

/** Receives the response of an authentication server. The last call is `end` or `fail`. */
export interface AuthSink {
  readonly head: (head: AuthHead) => void
  /** If this returns false, no more data is passed until the sink calls `resume`. */
  readonly data: (bytes: Uint8Array) => boolean
  readonly end: () => void
  readonly fail: (failure: AuthFailure) => void
}

export interface AuthCall {
  readonly resume: () => void
  readonly abort: () => void
}

/** Sends a GET request. The sink is called only after this function has returned. */
export type AskOutside = (question: AuthQuestion, sink: AuthSink) => AuthCall

export interface OutsideReport {
  readonly type: 'outside'
  readonly id: number
  readonly step: AuthQuestion | 'resume' | 'abort'
}

export interface OutsideCommand {
  readonly type: 'outside'
  readonly id: number
  readonly event:
    | { readonly type: 'head'; readonly head: AuthHead }
    | { readonly type: 'data'; readonly bytes: Uint8Array }
    | { readonly type: 'end' }
    | { readonly type: 'failure'; readonly failure: AuthFailure }
}

/** The requests in progress for one web proxy. */
export class OutsideCalls {
  readonly #ask: AskOutside | undefined
  readonly #send: (command: OutsideCommand) => void
  readonly #calls = new Map<number, AuthCall>()

  constructor(ask: AskOutside | undefined, send: (command: OutsideCommand) => void) {
    this.#ask = ask
    this.#send = send
  }

  receive({ id, step }: OutsideReport): void {
    if (typeof step === 'object') return this.#start(id, step)
    const call = this.#calls.get(id)
    if (step === 'resume') return call?.resume()
    this.#calls.delete(id)
    call?.abort()
  }

  close(): void {
    for (const call of this.#calls.values()) call.abort()
    this.#calls.clear()
  }

  #start(id: number, question: AuthQuestion): void {
    const send = (event: OutsideCommand['event']): void => {
      if (event.type === 'end' || event.type === 'failure') this.#calls.delete(id)
      this.#send({ type: 'outside', id, event })
    }
    const sink: AuthSink = {
      head: (head) => send({ type: 'head', head }),
      data: (bytes) => {
        // Without this copy, the message would carry the whole buffer that the bytes are part of.
        send({ type: 'data', bytes: new Uint8Array(bytes) })
        return false
      },
      end: () => send({ type: 'end' }),
      fail: (failure) => send({ type: 'failure', failure }),
    }
    if (this.#ask !== undefined) this.#calls.set(id, this.#ask(question, sink))
    else sink.fail({ status: 503, reason: 'this node cannot reach servers outside the cluster' })
  }
}
