import { NextResponse } from "next/server";

export const config = { matcher: "/members/:path*" };

export function proxy(request) {
  if (!request.cookies.has("member")) return NextResponse.redirect(new URL("/login", request.url));
}
