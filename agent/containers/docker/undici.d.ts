// Declares types for the internal undici modules that docker-client.ts imports. undici provides
// types only for its main entry point, which uses 5.5 MB more memory than these modules.

declare module 'undici/lib/dispatcher/pool.js' {
  import type { Pool } from 'undici'

  const poolClass: typeof Pool
  export = poolClass
}

declare module 'undici/lib/core/connect.js' {
  import type { buildConnector } from 'undici'

  const build: typeof buildConnector
  export = build
}

declare module 'undici/lib/api/api-request.js' {
  import type { Dispatcher } from 'undici'

  function request(
    this: Dispatcher,
    options: Dispatcher.RequestOptions,
  ): Promise<Dispatcher.ResponseData>
  export = request
}
