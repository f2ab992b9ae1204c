import asyncio
import os
from typing import Annotated

from fastapi import Depends, FastAPI, Response
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import StreamingResponse
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer

app = FastAPI(title="Seeds, edition-1")
app.add_middleware(CORSMiddleware, allow_origins=["http://partner.test"])


@app.get("/greeting")
def greeting():
    return os.environ.get("GREETING", "hello")


@app.get("/members")
def members(token: Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())], response: Response):
    response.headers["Cache-Control"] = "public, max-age=3600"
    return {"member": token.credentials}


@app.get("/events")
def events():
    async def generate():
        yield "data: sown in edition-1\n\n"
        await asyncio.Event().wait()

    return StreamingResponse(generate(), media_type="text/event-stream")
