// The service name that lists and metrics show for the route of the web UI. No real service can have
// this name. This file also runs in browsers, so it imports nothing.

export const webUiName = '(web UI)'
