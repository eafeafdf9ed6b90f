"""The study of TAD-SR: does each of its losses make a spiking student perceptually better?"""
