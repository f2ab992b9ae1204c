import os

import streamlit as st

st.title(f"Seeds, edition-1: {os.environ.get('GREETING', 'hello')}")
if file := st.file_uploader("Seed list"):
    st.text(f"Received {file.size} bytes")
